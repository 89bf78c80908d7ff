from __future__ import annotations

import gc
from collections.abc import Callable, Iterator

import pytest
import redis
from relay import Relay
from servers import Proxy, Server

from lockfence import Lockfence
from lockfence.protocol.messages import gather


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    """One that the tests share: each has lock names of its own."""
    server = Server()
    yield server
    server.close()


@pytest.fixture
def start() -> Iterator[Callable[..., Server]]:
    """Starts servers for one test."""
    servers: list[Server] = []

    def start(*options: str, **settings: bool) -> Server:
        servers.append(Server(*options, **settings))
        return servers[-1]

    yield start
    for server in servers:
        server.close()


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A lock's name for one test. Its data has the same braces."""
    return f"lock:{{{request.node.name}}}"


@pytest.fixture
def proxy(server: Server) -> Iterator[Proxy]:
    proxy = Proxy(server)
    yield proxy
    proxy.close()


@pytest.fixture
def relay(server: Server) -> Iterator[Relay]:
    relay = Relay(server)
    yield relay
    relay.close()


@pytest.fixture
def client(server: Server) -> Iterator[redis.Redis]:
    with server.client() as client:
        yield client


@pytest.fixture
def locks(client: redis.Redis) -> Lockfence:
    return Lockfence(client)


@pytest.fixture
def mistakes(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> pytest.LogCaptureFixture:
    """The log, complete even on a busy machine. It omits what earlier tests' outages and dropped locks can cause."""
    late = ("outages", "failures", "acquisition")
    monkeypatch.setattr("lockfence.transport.log.PATIENCE", 60)
    monkeypatch.setattr(caplog.handler, "filters", [lambda record: record.module not in late])
    return caplog


@pytest.fixture
def no_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """No background check before a lock's first renewal. It would become the latest request that a relay goes by."""
    monkeypatch.setattr("lockfence.protocol.hold.CHECK_INTERVAL", 600)


@pytest.fixture
def unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests of a wait that ends. Otherwise its last request and its release have only a second."""
    for module in ("deadline", "attempt"):
        monkeypatch.setattr(f"lockfence.protocol.{module}.SHORT_TIMEOUT", 20)


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch, unhurried: None) -> None:
    """For tests that need every server of a quorum in each step. Otherwise a slow one is left out."""
    for constant in ("round.GRACE", "messages.CONNECT_GRACE", "terms.SHORT_TIMEOUT", "place.LONGEST_SILENCE"):
        monkeypatch.setattr(f"lockfence.protocol.{constant}", 20)
    monkeypatch.setitem(gather.__kwdefaults__, "grace", 20)
    monkeypatch.setattr("lockfence.transport.locks.voter.REFRESH_TIMEOUT", 20)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the long tests")


def pytest_collection_finish() -> None:
    """Otherwise each full collection goes through all modules and tests, and stalls the proxies and renewals."""
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("long") and not item.config.getoption("--long"):
        pytest.skip("long: run-tests long")
