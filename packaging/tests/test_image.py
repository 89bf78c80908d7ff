"""The arguments that the Dockerfile's entry point gives to the base image's own."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest
from support import ROOT

LOAD = "--loadmodule /usr/lib/redis/modules/liblockfence.so"
AOF = "--appendonly yes --appendfsync always"


def instruction(name: str) -> list[str]:
    [words] = re.findall(rf"^{name} (.*)", (ROOT / "packaging/Dockerfile").read_text(), re.MULTILINE)
    return json.loads(words)


@pytest.mark.parametrize(
    ("appended", "expected"),
    [
        ("", f"{AOF} {LOAD}"),
        (f"{LOAD} --maxmemory 1gb", f"{AOF} {LOAD} --maxmemory 1gb"),
        (f"--appendonly no {LOAD}", f"{AOF} --appendonly no {LOAD}"),
        ("--version", "--version"),
        (f"/data/redis.conf {LOAD}", f"/data/redis.conf {LOAD}"),
        ("lockfence doctor", "lockfence doctor"),
    ],
)
def test_only_options_that_load_the_module_turn_the_aof_on(appended: str, expected: str, tmp_path: Path) -> None:
    base = tmp_path / "docker-entrypoint.sh"
    base.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    base.chmod(0o755)
    command = instruction("ENTRYPOINT") + (appended.split() or instruction("CMD"))
    printed = subprocess.check_output(command, env={"PATH": f"{tmp_path}:{os.defpath}"}, text=True, timeout=60)
    assert printed.splitlines() == expected.split()
