"""The examples of the README."""

from __future__ import annotations

import re
import sqlite3
import textwrap
from contextlib import closing
from pathlib import Path
from typing import Any

from servers import Server

from lockfence import Lockfence

README = Path(__file__).resolve().parents[1] / "README.md"


def test_the_examples(server: Server) -> None:
    threads, aio, transfer, in_sql, several, own_test = re.findall(
        r"```python\n(.*?)```", README.read_text(), re.DOTALL
    )
    client = server.client()
    address = f"Redis(port={server.port})"
    exec(threads.replace("Redis()", address), {})
    assert client.get("{acct:42}:balance") == b"250"
    client.delete("{acct:42}:balance")
    aio = aio.replace("redis.asyncio.Redis()", address)
    main = f"import asyncio\nfrom redis.asyncio import Redis\nasync def main():\n{textwrap.indent(aio, '    ')}"
    exec(f"{main}\n    await locks.aclose()\nasyncio.run(main())", {})
    assert client.get("{acct:42}:balance") == b"250"
    exec(transfer, {"locks": Lockfence(client)})
    assert client.mget("a", "b") == [b"-30", b"30"]
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE accounts AS SELECT 42 AS id, 0 AS balance")
        exec(in_sql, {"locks": Lockfence(client), "connection": connection})
        assert connection.execute("SELECT balance FROM accounts").fetchall() == [(250,)]
    names = {name: server.client(db=db) for db, name in enumerate(("data", "redis1", "redis2", "redis3"))}
    exec(f"from lockfence import Lockfence\n{several}", {**names})
    assert client.get("acct:42:balance") == b"250"
    defined: dict[str, Any] = {}
    exec(own_test, defined)
    defined["test_a_late_write"]()
