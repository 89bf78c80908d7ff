"""The examples of the README."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from servers import Server

README = Path(__file__).resolve().parents[1] / "README.md"


def test_the_examples_run_in_the_order_of_the_page(start: Callable[..., Server]) -> None:
    data, *quorum = (start() for _ in range(4))
    program = "\n".join(re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL))
    program = program.replace("port=7379", f"port={data.port}")
    program = program.replace("(7380, 7381, 7382)", str([server.port for server in quorum]))
    program += "test_a_late_write()\nprint(connection.execute('SELECT balance FROM accounts').fetchall())"
    result = subprocess.run([sys.executable, "-c", program], cwd=README.parent, capture_output=True, text=True)
    assert (result.stdout, result.stderr) == ("250\n300\n[-30, 30]\n[(250,)]\n", "")
    assert data.client().mget("{acct:42}:balance", "acct:42:balance") == [b"300", b"250"]
