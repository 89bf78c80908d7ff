"""Locks inside the programs that users run them in."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
from servers import eventually
from test_threads import is_free

from lockfence import Lockfence

HERE = Path(__file__).resolve().parent


@contextmanager
def running(server, *arguments, **options):
    paths = os.pathsep.join(map(str, [HERE.parent, HERE / "hosts"]))
    environment = {**os.environ, "PORT": str(server.port), "PYTHONPATH": paths, "HOME": str(server.folder)}
    with subprocess.Popen([sys.executable, *arguments], cwd=server.folder, env=environment, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.long
def test_gunicorn_with_gevent_and_django(start):
    def get(path):
        with closing(HTTPConnection(*listener.getsockname())) as connection:
            connection.request("GET", path)
            return connection.getresponse().read()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = ["-m", "gunicorn", "-k", "gevent", "-w", "2", "-t", "120", "-b", f"fd://{listener.fileno()}", "web"]
        with running(start(), *command, pass_fds=[listener.fileno()]), ThreadPoolExecutor(20) as threads:
            assert sorted(map(int, threads.map(get, ["/count"] * 100))) == list(range(1, 101))
            assert get("/never_yield") == get("/lose") == b"True"


@pytest.mark.long
def test_gevent_patches_after_the_import(server, name):
    """As in gunicorn with --preload."""
    with running(server, "-W", "ignore", "-m", "preloaded", name, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.read() == "resumed\nnot reentrant\nacquired again\n"


@pytest.mark.long
def test_gevent_gets_warnings_on_its_own_thread(start):
    first, second, dead = start(), start(), start()
    dead.kill()
    command = ["-W", "ignore", "-m", "logged", str(second.port), str(dead.port)]
    with running(first, *command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.read() == "True\n"


@pytest.mark.long
def test_celery_with_a_time_limit(start):
    from celery import Celery

    server = start()
    client = server.client()
    command = ["-m", "celery", "-A", "tasks", "worker", "-P", "prefork", "-c", "2", "--without-mingle"]
    with running(server, *command), Celery(broker=f"redis://127.0.0.1:{server.port}") as app:
        for _ in range(8):
            app.send_task("tasks.until_the_limit", ["lock:busy"])
        with Lockfence(client).lock("lock:job", 600) as lock:
            app.send_task("tasks.resume", [lock.detach()])
        eventually(lambda: client.mget("limits", "resumed") == [b"8", b"%d" % lock.token], seconds=100)
        eventually(lambda: is_free(server, "lock:busy") and is_free(server, "lock:job"))


@pytest.mark.long
def test_the_leader_election_example(server, client):
    def candidate(name):
        command = [HERE.parent / "examples/leader_election.py", f"redis://127.0.0.1:{server.port}", name]
        return running(server, *command, stdout=subprocess.PIPE, text=True)

    with candidate("alice") as alice:
        assert alice.stdout.readline() == "leading\n"
        with candidate("bob") as bob:
            assert bob.stdout.readline() == "following alice\n"
            eventually(lambda: Lockfence(client).info("lock:{report}:leader").waiters)
            client.execute_command("LOCK.BREAK", "lock:{report}:leader")
            assert bob.stdout.readline() == "leading\n"
            assert [alice.stdout.readline() for _ in range(2)] == ["stepping down\n", "following bob\n"]
