"""The READMEs' advice for FastAPI and valkey-py, what goes wrong without it, and the library under Next.js."""

import re
import shutil
import socket
import sys
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

import pytest
import redis
import valkey
from servers import eventually, free_port
from tools import PROGRAMS, npm_install, run, running

from lockfence import Lockfence

REQUESTS = 60  # FastAPI has 40 threads
PATIENCE = 120
OFFLINE = {"NEXT_TELEMETRY_DISABLED": "1", "NEXT_IGNORE_INCORRECT_LOCKFILE": "1"}


@pytest.fixture(autouse=True)
def rival(client):
    client.execute_command("LOCK.ACQUIRE", "lock", "rival", 3_600_000)


@contextmanager
def web_server(*command, **options):
    """Yields a function that sends a request, and returns its connection."""

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def request(path):
        connection = stack.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)))
        connection.request("GET", path)
        return connection

    port = free_port()
    with running(*command, f"--port={port}", **options), ExitStack() as stack:
        eventually(listens, PATIENCE)
        yield request


@contextmanager
def fastapi_backlog(server, client, path):
    """Yields the connections of requests that all arrived before the lock became free."""
    command = [sys.executable, "-m", "uvicorn", "fastapi_app:app", "--host=127.0.0.1"]
    with web_server(*command, cwd=PROGRAMS, REDIS_URL=f"redis://127.0.0.1:{server.port}") as request:
        connections = [request(path) for _ in range(REQUESTS)]
        eventually(lambda: client.get("arrived") == str(REQUESTS))
        client.execute_command("LOCK.RELEASE", "lock", "rival")
        yield connections


@pytest.mark.parametrize("path", ["/handler", "/async-dependency"])
def test_fastapi_serves_more_waiters_than_it_has_threads(server, client, path):
    with fastapi_backlog(server, client, path) as connections:
        assert {connection.getresponse().status for connection in connections} == {200}
    assert client.get("served") == str(REQUESTS)


def test_a_synchronous_fastapi_dependency_deadlocks(server, client):
    with fastapi_backlog(server, client, "/sync-dependency"):
        eventually(lambda: (info := client.execute_command("LOCK.INFO", "lock")) and info["held-ms"] > 5000)
        assert client.get("served") is None


def test_a_valkey_client_raises_the_lock_errors_of_redis_py(server):
    with valkey.Valkey("127.0.0.1", server.port) as client, closing(Lockfence(client)) as locks:
        with pytest.raises(redis.exceptions.LockError) as raised, locks.lock("lock", blocking=False):
            pass
        assert not isinstance(raised.value, valkey.exceptions.LockError)


@pytest.fixture(scope="module")
def next_project(tmp_path_factory, npm_package):
    project = shutil.copytree(PROGRAMS / "next", tmp_path_factory.mktemp("next"), dirs_exist_ok=True)
    npm_install(project, npm_package, "next@16.5.3", "react@19.3.1", "react-dom@19.3.1", "ioredis@6.2.0")
    return project


def test_instanceof_in_a_next_page_and_route(server, next_project):
    """Next.js bundles the library twice."""
    options = {"cwd": next_project, "REDIS_URL": f"redis://127.0.0.1:{server.port}", **OFFLINE}
    run("node_modules/.bin/next", "build", **options)
    with web_server("node_modules/.bin/next", "start", "--hostname=127.0.0.1", **options) as request:
        pages = [request(path).getresponse().read().decode() for path in ("/", "/api")]
    assert [re.search(r"Fenced: (\w+)", page)[1] for page in pages] == ["true", "true"]
