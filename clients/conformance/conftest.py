"""Topologies and workers, which scenarios share, and servers for data."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial

import pytest
from postgres import Postgres
from released_workers import program_of
from scenario import libraries_for
from servers import Server
from topologies import Single, installed_server
from worker import LIBRARIES, Worker

RIVALS = {
    "threads": "rust",
    "asyncio": "node-redis",
    "node-redis": "threads",
    "ioredis": "rust",
    "rust": "asyncio",
    "go": "jedis",
    "lettuce": "go",
    "jedis": "ioredis",
}


def pytest_addoption(parser):
    parser.addoption("--previous-libraries", action="store_true", help="test the libraries of the previous release")


def pytest_configure(config):
    config.addinivalue_line("markers", "on: see scenario.py")
    config.addinivalue_line("markers", "new_rule: the libraries of the previous release do not follow this rule")
    if config.getoption("previous_libraries"):
        LIBRARIES.update({library: program_of(library) for library in LIBRARIES})


def pytest_runtest_setup(item):
    if item.config.getoption("previous_libraries") and item.get_closest_marker("new_rule"):
        pytest.skip("the previous release does not have this rule")


def pytest_generate_tests(metafunc):
    if not (marker := metafunc.definition.get_closest_marker("on")):
        return
    topologies, only = marker.kwargs["topologies"], marker.kwargs["only"]
    if "me" in metafunc.fixturenames:
        pairs = [(topology, library) for topology in topologies for library in libraries_for(topology, only)]
        metafunc.parametrize(("topology", "me"), pairs, indirect=True)
    else:
        metafunc.parametrize("topology", topologies, indirect=True)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """One process runs all tests that share a topology, so that its workers start once."""
    for item in items:
        if "running" in item.fixturenames:
            item.add_marker(pytest.mark.xdist_group(item.callspec.params["topology"].__name__))


@pytest.fixture(scope="session")
def running():
    """Topologies and their workers, started on first use."""
    started = {}
    yield started
    for topology, workers in started.values():
        for worker in workers.values():
            worker.close()
        topology.__exit__()


@pytest.fixture
def topology(request, running):
    if request.param not in running:
        running[request.param] = request.param().__enter__(), {}
    return running[request.param][0]


@pytest.fixture
def libraries(request, topology):
    return libraries_for(type(topology), request.node.get_closest_marker("on").kwargs["only"])


@pytest.fixture
def worker_of(request, running, topology):
    workers = running[type(topology)][1]

    def worker_of(library):
        if topology.libraries:
            return topology.new_user()
        if library not in workers:
            workers[library] = Worker(library, topology, environment={"OBSERVE": "1"} if topology.is_observed else {})
            # Connects it. On a busy machine, that can take longer than a try may.
            workers[library].acquire(name="{a}connect")
            workers[library].release()
        return workers[library]

    failures = request.session.testsfailed
    yield worker_of
    while workers and request.session.testsfailed > failures:  # one may still be waiting or frozen
        workers.popitem()[1].close()


@pytest.fixture
def workers(topology, libraries, worker_of):
    """A worker for each library, or three users of a fake."""
    if topology.libraries:
        return {str(number): topology.new_user() for number in range(3)}
    return {library: worker_of(library) for library in libraries}


@pytest.fixture
def me(request, worker_of):
    return worker_of(request.param)


@pytest.fixture
def rival(me, worker_of):
    return worker_of(RIVALS[me.library])


@pytest.fixture
def launch():
    """Starts a worker for this test alone. It takes the arguments of `Worker`."""
    with ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(closing(Worker(*arguments, **options)))


@pytest.fixture
def name(request):
    return "{a} \"ü'\n" + request.node.name


@pytest.fixture
def single():
    with Single() as topology:
        yield topology


@pytest.fixture
def plain():
    with closing(Server("enable-module-command yes", plain=True)) as server:
        yield server


@pytest.fixture
def start_plain() -> Iterator[Callable[..., Server]]:
    """Starts a server without the module. It takes a name from `scripts/servers`, and lines of configuration."""

    def start(name: str, *lines: str) -> Server:
        with pytest.MonkeyPatch.context() as patch:
            if name != "system":
                patch.setenv("REDIS_SERVER", installed_server(name))
            return stack.enter_context(closing(Server(*lines, plain=True)))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def start_redis_6(start_plain: Callable[..., Server]) -> Callable[..., Server]:
    """Starts the oldest server that can have a fence. It takes lines of configuration."""
    return partial(start_plain, "redis-6.2")


@pytest.fixture
def with_module():
    with closing(Server()) as server:
        yield server


@pytest.fixture
def postgres():
    with closing(Postgres()) as server:
        yield server.dsn
