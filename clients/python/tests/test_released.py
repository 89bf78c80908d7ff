"""Programs that were written against a release still work. Change them only for a break in the changelog."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
EXPECTED_WARNING = 'lockfence: lock "data" could not be acquired: .*WRONGTYPE.*\n'  # the program locks a key with data


@pytest.mark.long
@pytest.mark.parametrize("release", ["dbb2652d"])
def test_a_released_program(start, release):
    command = [sys.executable, HERE / "released" / release / "program.py", *(str(start().port) for _ in range(3))]
    result = subprocess.run(command, env={**os.environ, "PYTHONPATH": str(HERE.parent)}, capture_output=True, text=True)
    errors = re.sub(EXPECTED_WARNING, "", result.stderr, count=1)
    assert (result.returncode, result.stdout, errors) == (0, "done\n", ""), result.stderr
