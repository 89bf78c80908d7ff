"""Programs that were written against a release still work. Never change them: the folder names the release."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
EXPECTED_WARNING = 'lockfence: lock "k" could not be acquired: .*WRONGTYPE.*\n'  # one program locks a key with data


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    [
        "2c75dc3/names.py",
        "2c75dc3/helpers.py",
        "2c75dc3/asking.py",
        "2c75dc3/with_threads.py",
        "2c75dc3/with_asyncio.py",
        "47dda2c/names.py",
        "47dda2c/with_threads.py",
        "47dda2c/with_asyncio.py",
        "aafa747/names.py",
        "aafa747/with_threads.py",
        "aafa747/with_asyncio.py",
        "931e33a/with_threads.py",
        "931e33a/with_asyncio.py",
        "a58176a/with_threads.py",
        "a58176a/with_asyncio.py",
        "339a251/with_threads.py",
        "339a251/with_asyncio.py",
        "bcf38ac/with_threads.py",
        "bcf38ac/with_asyncio.py",
    ],
)
def test_a_released_program(start, program):
    command = [sys.executable, HERE / "released" / program, *(str(start().port) for _ in range(3))]
    result = subprocess.run(command, env={**os.environ, "PYTHONPATH": str(HERE.parent)}, capture_output=True, text=True)
    errors = re.sub(EXPECTED_WARNING, "", result.stderr, count=1)
    assert (result.returncode, result.stdout, errors) == (0, "done\n", ""), result.stderr
