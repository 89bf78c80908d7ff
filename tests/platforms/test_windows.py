"""Windows builds of the Python, Node.js and Go libraries run under Wine, against a Linux server."""

import shutil
import sys

import pytest
from pages import block
from servers import eventually
from tools import PROGRAMS, npm_install, run
from wine import PATIENCE
from worker import ROOT

HOLDERS_TTL_MS = 6000


@pytest.fixture(scope="module", autouse=True)
def libraries(wine, npm_package):
    project = shutil.copytree(PROGRAMS, wine.project, dirs_exist_ok=True)
    run(sys.executable, "-m", "pip", "install", "--target", project, ROOT / "clients/python", "redis==8.2.1")
    npm_install(project, npm_package, "redis@6.4.0", "ioredis@6.2.0")
    (project / "main.go").write_text(block("clients/go/README.md", "go", "func main("))
    commands = block("clients/go/README.md", "sh") + "go build -o . ./holder"
    run("sh", "-ec", commands, cwd=project, GOOS="windows", CGO_ENABLED="0")


@pytest.mark.parametrize(
    ("program", "language", "phrase", "key", "value"),
    [
        ("python", "python", "redis.Redis(", "{acct:42}:balance", "250"),
        ("python", "python", "asyncio.run(", "{acct:42}:balance", "50"),
        ("node", "js", "createClient", "{acct:42}:invoice", "charged"),
    ],
)
def test_a_quick_start(wine, server, client, program, language, phrase, key, value):
    code = block(f"clients/{program}/README.md", language, phrase, "127.0.0.1", "7379")
    file = {"python": "main.py", "node": "main.mjs"}[program]
    (wine.project / file).write_text(code.replace("7379", str(server.port)))
    assert wine.run(f"{program} {file}") == value
    assert client.get(key) == value


def test_the_go_quick_start(wine, server, client):
    assert wine.run(rf".\example 127.0.0.1:{server.port}") == "balance: 10"
    assert client.get("{acct:42}:balance") == "10"


@pytest.mark.parametrize(
    "holder",
    [
        "python holder.py threads",
        "python holder.py asyncio",
        "node holder.mjs node-redis",
        "node holder.mjs ioredis",
        "holder.exe lost",
    ],
)
def test_a_holder_renews_its_lock_and_stops_when_it_is_lost(wine, server, client, holder):
    def has_been_renewed():
        assert process.poll() is None, wine.output()
        info = client.execute_command("LOCK.INFO", "lock")
        return info and info["held-ms"] > HOLDERS_TTL_MS + 1000

    with wine.succeeding(f"{holder} {server.port}") as process:
        eventually(has_been_renewed, PATIENCE)
        client.execute_command("LOCK.BREAK", "lock")
    assert wine.output().endswith("rejected")
    assert client.get("data") == "in time"


def test_a_go_write_fails_on_a_closed_idle_connection(wine, server, client):
    """This is a limitation in the Go README. If go-redis removes it, delete it there."""
    assert wine.run(f"holder.exe disconnected {server.port}").endswith("unavailable: true\nnext write: <nil>")
    assert client.mget("first", "second") == [None, "written"]
