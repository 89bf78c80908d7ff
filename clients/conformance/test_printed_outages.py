"""Runs the manual's examples while a server is down or restarts. Only their addresses are changed."""

import re
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
from link import Link
from pages import block, blocks, replaced
from servers import Server, eventually
from worker import ROOT, TARGET

PATIENCE = 60
DATA, QUORUM = "7379", ("7380", "7381", "7382")
NODE_PAGE = "clients/node/README.md"
PYTHON_PAGES = ("clients/python/README.md", "docs/recipes.md")

Servers = dict[str, Server]  # by the port that the manual prints
Ports = dict[str, int]  # likewise
Command = list[str | Path]


def addressed(program: str, ports: Ports) -> str:
    return re.sub("|".join(ports), lambda printed: str(ports[printed[0]]), program)


def node(addition: str, ports: Ports) -> Command:
    """The quick start, with more code before its last line."""
    program = replaced(block(NODE_PAGE, "js", "const redis = "), r"(?=.*\n\Z)", addition)
    return ["node", "--input-type=module", "-e", addressed(program, ports)]


def node_on_a_quorum(ports: Ports) -> Command:
    return node(block(NODE_PAGE, "js", QUORUM[-1]), ports)


def python_on_a_quorum(page: str, ports: Ports) -> Command:
    program = block(page, "python", "import redis\n", DATA) + block(page, "python", QUORUM[-1])
    return [sys.executable, "-c", addressed(program, ports)]


def rust_on_a_quorum(ports: Ports) -> Command:
    addresses = [f"AT_{printed}=redis://localhost:{port}" for printed, port in ports.items()]
    return ["env", *addresses, TARGET / "debug/lockfence-quorum-program"]


@contextmanager
def succeeding(command: Command) -> Iterator[None]:
    """Runs a program during the block. It must then exit by itself, with status 0."""
    with subprocess.Popen(command, cwd=ROOT / "clients/node") as process:
        try:
            yield
            assert process.wait(PATIENCE) == 0
        finally:
            process.kill()


@pytest.fixture
def servers() -> Iterator[Servers]:
    with ExitStack() as stack:
        yield {port: stack.enter_context(closing(Server())) for port in (DATA, *QUORUM)}


@pytest.mark.parametrize("when", ["before", "during"])
@pytest.mark.parametrize(
    ("example", "key", "value"),
    [
        pytest.param(node_on_a_quorum, "invoice:42:state", b"charged", id="node"),
        pytest.param(partial(python_on_a_quorum, PYTHON_PAGES[0]), "acct:42:balance", b"250", id="python"),
        pytest.param(partial(python_on_a_quorum, PYTHON_PAGES[1]), "stock", b"5", id="recipe"),
        pytest.param(rust_on_a_quorum, "stock", b"5", id="rust"),
    ],
)
def test_a_quorum_example_survives_a_dead_server(
    servers: Servers, example: Callable[[Ports], Command], key: str, value: bytes, when: str
) -> None:
    victim = servers[QUORUM[0]]
    if when == "before":
        victim.kill()
    with closing(Link()) as link:
        ports = {printed: server.port for printed, server in servers.items()} | {DATA: link.lead_to(servers[DATA])}
        # Each example creates a fence as soon as it has the lock, and is held there until the server is dead.
        with ExitStack() as program, link.stopping("requests", "FENCE.ADVANCE"):
            program.enter_context(succeeding(example(ports)))
            eventually(lambda: link.count("FENCE.ADVANCE"), PATIENCE)
            victim.kill()
    with servers[DATA].client() as data:
        assert data.get(key) == value


def test_no_quorum_example_is_left_out() -> None:
    """The workspace builds a copy of the Rust program, because a build here would compile all dependencies again."""
    program = block("crates/client/README.md", "rust,no_run", QUORUM[-1])
    copy = (ROOT / "crates/conformance/src/bin/quorum_program.rs").read_text()
    assert copy.endswith(re.sub(r'"redis://127\.0\.0\.1:(\d+)"', r'std::env::var("AT_\1")?', program))

    patterns = ("README.md", "docs/**/*.md", "clients/*/*.md", "crates/*/*.md")
    pages = [str(path.relative_to(ROOT)) for pattern in patterns for path in ROOT.glob(pattern)]
    others = [
        page
        for page in pages
        for code in blocks(page, "(?:js|ts|python|rust|rust,no_run)")
        if QUORUM[-1] in code and code not in program and textwrap.indent(code, "    ") not in program
    ]
    assert sorted(others) == sorted([NODE_PAGE, *PYTHON_PAGES])


def test_the_node_quick_start_survives_a_restart() -> None:
    lock = "lock:{acct:42}"
    with closing(Server()) as server, server.client() as client:
        client.execute_command("LOCK.ACQUIRE", lock, "rival/1", 600_000)
        with succeeding(node("", {DATA: server.port})):
            eventually(lambda: client.info("clients")["blocked_clients"], PATIENCE)
            server.kill()
            server.start()  # without the rival's lock
        assert client.get("{acct:42}:invoice") == b"charged"
