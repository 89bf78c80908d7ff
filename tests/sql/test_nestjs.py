"""Tests the NestJS advice in clients/node/README.md. It needs no SQL, but shares the pinned Node.js frameworks."""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from builds import HERE, node_modules, run
from servers import Server

from lockfence import Lockfence


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = shutil.copytree(HERE / "node", tmp_path_factory.mktemp("nestjs"), dirs_exist_ok=True)
    (directory / "node_modules").symlink_to(node_modules())
    project = {
        "extends": "./tsconfig.json",
        "compilerOptions": {"experimentalDecorators": True},
        "files": ["nestjs.ts"],
    }
    (directory / "nestjs.json").write_text(json.dumps(project))
    run(["node_modules/.bin/tsc", "--project", "nestjs.json"], directory)
    return directory / "nestjs.js"


@pytest.mark.parametrize(
    ("mistake", "caller", "outcome"),
    [
        ("none", "waits", "released"),
        ("none", "disconnects", "released"),
        ("untracked", "waits", "released"),  # NestJS itself waits for an open connection
        ("untracked", "disconnects", "held"),
        ("no-hooks", "waits", "held"),
        ("early-close", "waits", "held"),
    ],
)
def test_sigterm_during_a_request(
    server: Server, locks: Lockfence, program: Path, mistake: str, caller: str, outcome: str
) -> None:
    name = f"{mistake}:{caller}"
    command = ["node", program, f"redis://127.0.0.1:{server.port}", name, mistake]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as app, ExitStack() as cleanup:
        cleanup.callback(app.kill)
        connection = cleanup.enter_context(closing(HTTPConnection("127.0.0.1", int(app.stdout.readline()))))
        connection.request("GET", "/", headers={"Connection": "close"})
        assert app.stdout.readline() == "working\n"
        if caller == "disconnects":
            connection.close()
        app.terminate()
        assert app.wait(60) == -signal.SIGTERM
    assert ("held" if locks.info(name) else "released") == outcome
    assert server.client().get(f"{{{name}}}:state") == (b"done" if outcome == "released" else None)
