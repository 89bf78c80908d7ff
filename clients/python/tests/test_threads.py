"""Locks for threads: what they do, and the traps that they take away."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from math import inf
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from relay import Relay
from servers import SHORT_TTL, Proxy, Server, eventually

from lockfence import Fenced, Lockfence, LockHeld, LockLost, NoQuorum


def info(server: Server, name: str) -> dict[str, int | str | None]:
    found = server.client(protocol=3, decode_responses=True).execute_command("LOCK.INFO", name)
    return found or {"state": "free", "waiters": 0}


def is_free(server: Server, name: str) -> bool:
    found = info(server, name)
    return found["state"] == "free" and found["waiters"] == 0


def in_line(locks: Lockfence, name: str) -> int:
    """How many wait in this process, behind the one that is in the server's queue."""
    return locks._drivers.current().locally_waiting(name.encode())


def data(name: str) -> str:
    return name.removeprefix("lock:") + ":data"


def test_a_block_holds_the_lock(server: Server, name: str) -> None:
    locks = Lockfence(server.client())
    with locks.lock(name, timeout=30, blocking_timeout=10) as lock:
        assert lock.lost is None
        assert info(server, name)["token"] == lock.token
        assert not locks.lock(name).acquire(blocking=False)
    assert is_free(server, name)


def test_writes(server: Server, name: str) -> None:
    client = server.client(decode_responses=True)
    with Lockfence(client).lock(name) as lock:
        assert lock.write(data(name), 1, ex=100, nx=True)
        assert 0 < client.ttl(data(name)) <= 100
        assert lock.write(data(name), 2, nx=True) is None
        assert lock.call("INCRBY", data(name), 5) == 6
        assert lock.write(data(name), 3, ex=None, xx=False)
        with pytest.raises(redis.ResponseError, match="expire"):
            lock.write(data(name), 4, ex=0)


def test_wrong_arguments(server: Server) -> None:
    for clients in ([], redis.asyncio.Redis(port=server.port), [server.client(), None]):
        with pytest.raises(TypeError, match="needs a client"):
            Lockfence(clients)  # type: ignore[type-var, arg-type]
    with pytest.raises(NoQuorum, match="Invalid input"):
        Lockfence(server.client()).lock(None, timeout=600).acquire()  # type: ignore[arg-type]


def test_a_late_write_is_refused(server: Server, name: str) -> None:
    client = server.client()
    locks = Lockfence(client)
    with pytest.raises(LockLost), locks.lock(name) as late:
        client.execute_command("LOCK.BREAK", name)
        with locks.lock(name) as lock:
            lock.write(data(name), "new")
            lock.check()
            with pytest.raises(Fenced, match="Stop working"):
                late.write(data(name), "old")
            with pytest.raises(Fenced):
                late.check()
    assert client.get(data(name)) == b"new"


def test_waiting(server: Server, name: str) -> None:
    """First come, first served, also with more waiters than the user's pool has connections."""
    pool = redis.BlockingConnectionPool(port=server.port, max_connections=1, timeout=0.1)
    locks = Lockfence(redis.Redis(connection_pool=pool))
    served: list[int] = []

    def wait(number: int) -> None:
        with locks.lock(name, blocking_timeout=30):
            served.append(number)

    with ThreadPoolExecutor(20) as threads, locks.lock(name):
        for number in range(20):
            threads.submit(wait, number)
            eventually(lambda behind=number: info(server, name)["waiters"] == 1 and in_line(locks, name) == behind)
    assert served == list(range(20))


@pytest.mark.parametrize("settings", [{"blocking": False}, {"blocking_timeout": 0}, {"blocking_timeout": 0.3}])
@pytest.mark.usefixtures("unhurried")
def test_an_end_to_waiting(server: Server, name: str, settings: dict[str, float]) -> None:
    locks = Lockfence(server.client())
    with locks.lock(name):
        start = time.monotonic()
        with pytest.raises(LockHeld) as error, locks.lock(name, **settings):
            pass
        assert settings.get("blocking_timeout", 0) <= time.monotonic() - start
        assert isinstance(error.value, redis.exceptions.LockError) and error.value.lock_name == name
    assert is_free(server, name)


def test_timeouts_of_the_client_do_not_end_a_wait(server: Server, name: str) -> None:
    """With these redis-py itself would give up after 0.1 s, and ask again three times."""
    client = server.client(socket_timeout=0.1, retry=Retry(ConstantBackoff(0), 3))
    locks = Lockfence(client)
    with ThreadPoolExecutor(1) as threads:
        with locks.lock(name):
            waiting = threads.submit(locks.lock(name, blocking_timeout=30).acquire)
            eventually(lambda: info(server, name)["waiters"] == 1)
            time.sleep(0.6)
            assert not waiting.done() and info(server, name)["waiters"] == 1
        assert waiting.result()


def test_a_lost_reply(server: Server, proxy: Proxy, name: str) -> None:
    """The server has granted the lock, but the connection breaks: the same owner asks again, and gets it."""
    proxy.harm[b"LOCK.ACQUIRE"] = inf
    with Lockfence(proxy.client()).lock(name, timeout=600, blocking_timeout=30) as lock:
        assert info(server, name)["token"] == lock.token and info(server, name)["grants"] == 1


def test_a_lost_reply_leaves_nothing_behind(
    server: Server, proxy: Proxy, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lockfence.protocol.attempt.SHORT_TIMEOUT", 20)  # the release needs a new connection
    proxy.harm[b"LOCK.ACQUIRE"] = inf
    with pytest.raises(NoQuorum) as error:
        Lockfence(proxy.client()).lock(name).acquire(blocking=False)
    assert isinstance(error.value, redis.ConnectionError)
    assert is_free(server, name)


def test_a_whole_lease_after_a_wait(server: Server, proxy: Proxy, name: str) -> None:
    """The lease begins when the server grants the lock; here the client learns of that 2 s later."""
    locks = Lockfence(proxy.client())
    with ThreadPoolExecutor(1) as threads:
        with locks.lock(name):
            proxy.harm[b"WAIT"] = 2
            lock = locks.lock(name, timeout=6)
            waiting = threads.submit(lock.acquire)
            eventually(lambda: info(server, name)["waiters"] == 1)
        assert waiting.result()
        ttl = info(server, name)["ttl-ms"]
        assert isinstance(ttl, int) and ttl > 4500
        lock.release()


def test_a_lock_outlives_its_timeout(server: Server, name: str) -> None:
    with Lockfence(server.client()).lock(name, timeout=SHORT_TTL) as lock:
        time.sleep(2.5 * SHORT_TTL)
        assert lock.lost is None


def test_a_broken_lock_is_noticed(server: Server, name: str) -> None:
    """Long before the next renewal would be due."""
    told: list[LockLost] = []
    lock = Lockfence(server.client()).lock(name, timeout=600, on_lost=told.append)
    with pytest.raises(LockLost, match="broken"), lock:
        server.client().execute_command("LOCK.BREAK", name)
        eventually(lambda: told)
        assert lock.lost is told[0]


def test_a_lock_that_is_overwritten(server: Server, name: str) -> None:
    lock = Lockfence(server.client()).lock(name, timeout=600)
    with pytest.raises(LockLost, match="no longer has its lease"), lock:
        server.client().set(name, "something else")
        with pytest.raises(Fenced):
            lock.check()
        eventually(lambda: lock.lost)


def test_a_silent_server_does_not_delay_the_news(start, name: str) -> None:
    """The client itself would wait for ten minutes."""
    server = start()
    told = threading.Event()
    lock = Lockfence(server.client(socket_timeout=600)).lock(name, timeout=2, on_lost=lambda reason: told.set())
    lock.acquire()
    server.pause()
    assert told.wait(30)
    server.resume()
    with pytest.raises(LockLost, match="not renewed"):
        lock.release()


def test_the_error_of_the_block_comes_first(server: Server, name: str) -> None:
    with pytest.raises(ZeroDivisionError), Lockfence(server.client()).lock(name):
        server.client().execute_command("LOCK.BREAK", name)
        raise ZeroDivisionError


def test_mistakes_are_told_at_once(server: Server, start, name: str) -> None:
    client = server.client()
    client.set(name, "no lock")
    with pytest.raises(NoQuorum, match="WRONGTYPE"):
        Lockfence(client).lock(name, timeout=600).acquire()
    client.execute_command("ACL", "SETUSER", "guest", "on", ">secret")
    with pytest.raises(NoQuorum, match="permission"):
        Lockfence(server.client(username="guest", password="secret")).lock(name, timeout=600).acquire()
    with pytest.raises(NoQuorum, match="unknown command"):
        Lockfence(start(sentinel=True).client()).lock(name, timeout=600).acquire()
    lock = Lockfence(client).lock(name + "2")
    with pytest.raises(redis.exceptions.LockError, match="not held"):
        lock.release()
    with lock, pytest.raises(redis.exceptions.LockError, match="in use"):
        lock.acquire()


@pytest.mark.parametrize("setting", ["min-replicas-to-write", "maxmemory"])
def test_a_server_that_refuses_for_a_while(start, name: str, setting: str) -> None:
    """NOREPLICAS, as after a failover, and OOM."""
    client = start(f"{setting} 1").client()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(Lockfence(client).lock(name).acquire)
        eventually(lambda: client.info("commandstats").get("cmdstat_lock.acquire", {}).get("rejected_calls", 0) > 1)
        client.config_set(setting, 0)
        assert waiting.result()


def test_a_server_that_is_away_is_an_error(start, name: str) -> None:
    """Without `blocking_timeout` too, since it was never reached: after the length of a lease."""
    server = start()
    server.kill()
    with pytest.raises(NoQuorum, match="Connect"):
        Lockfence(server.client()).lock(name, timeout=1).acquire()


def keepalive(*ports: int) -> float:
    """In how many seconds TCP probes the connection between two ports, or 0 if it does not."""
    lines = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    timers = [line[5] for line in lines if [end[-4:] for end in line[1:3]] == [f"{port:04X}" for port in ports]]
    if not timers:  # the table skips or repeats lines while other connections come and go
        return 0
    kind, left = timers[0].split(":")
    return int(left, 16) / 100 if kind == "02" else 0


@pytest.mark.skipif(sys.platform != "linux", reason="reads the timers of connections from Linux")
def test_a_waiting_client_notices_if_the_machine_dies(server: Server, name: str) -> None:
    """A dead machine does not close the connection, so TCP probes it every few seconds."""
    with ThreadPoolExecutor(1) as threads:
        with Lockfence(server.client()).lock(name):
            waiting = threads.submit(Lockfence(server.client()).lock(name).acquire)
            (blocked,) = eventually(lambda: [one for one in server.client().client_list() if "b" in one["flags"]])
            port = int(blocked["addr"].split(":")[1])
            eventually(lambda: 0 < keepalive(port, server.port) <= 5)
        assert waiting.result()


def test_a_lock_has_one_holder(server: Server, name: str) -> None:
    """Two threads that share the object do not share the lock."""
    lock = Lockfence(server.client()).lock(name)
    with ThreadPoolExecutor(1) as threads:
        with Lockfence(server.client()).lock(name):
            waiting = threads.submit(lock.acquire)
            eventually(lambda: info(server, name)["waiters"] == 1)
            with pytest.raises(redis.exceptions.LockError, match="in use"):
                lock.acquire()
        assert waiting.result() and not lock.owned()
        threads.submit(lock.release).result()


def test_a_restart_while_waiting(start, name: str) -> None:
    server = start()
    locks = Lockfence(server.client())
    with ThreadPoolExecutor(1) as threads:
        locks.lock(name).acquire()
        waiting = threads.submit(locks.lock(name).acquire)
        eventually(lambda: info(server, name)["waiters"] == 1)
        server.kill()
        server.start()
        assert waiting.result()


PROGRAM = """
import signal, sys, redis, lockfence
signal.signal(signal.SIGINT, signal.default_int_handler)  # Python ignores SIGINT if its parent process does
lockfence.protocol.attempt.SHORT_TIMEOUT = 20  # after an interrupt, the release needs a new connection
with lockfence.Lockfence(redis.Redis(port=int(sys.argv[1]))).lock(sys.argv[2], timeout=float(sys.argv[3])):
    print("held", flush=True)
    sys.stdin.read()
"""


def program(server: Server | Proxy, name: str, timeout: float) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", PROGRAM, str(server.port), name, str(timeout)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.long
@pytest.mark.parametrize("how", ["exit", "interrupt", "kill"])
def test_the_process_ends(server: Server, name: str, how: str) -> None:
    """One holds the lock, one waits for it, and both end."""
    processes = [program(server, name, SHORT_TTL)]
    assert processes[0].stdout and processes[0].stdout.readline() == "held\n"
    processes.append(program(server, name, SHORT_TTL))
    eventually(lambda: info(server, name)["waiters"] == 1)
    for process in reversed(processes):
        if how != "exit":
            process.send_signal(signal.SIGINT if how == "interrupt" else signal.SIGKILL)
        if how == "kill" or process is processes[1]:
            process.kill() if how == "exit" else None
        process.communicate(timeout=30)
        eventually(lambda: info(server, name)["waiters"] == 0)
    if how == "kill":
        eventually(lambda: is_free(server, name))  # when its lease ends
    assert is_free(server, name)


def test_an_interrupt_while_the_lock_is_granted(server: Server, proxy: Proxy, name: str) -> None:
    proxy.harm[b"LOCK.ACQUIRE"] = 1
    process = program(proxy, name, 600)
    eventually(lambda: info(server, name)["state"] == "held")
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=30)
    assert is_free(server, name)


def test_a_forked_process(server: Server, name: str) -> None:
    locks = Lockfence(server.client(host="127.0.0.1"))  # another thread may be in the resolver at the fork
    with locks.lock(name):
        pass
    if (child := os.fork()) == 0:
        with locks.lock(name) as lock:
            lock.write(data(name), "child")
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert server.client().get(data(name)) == b"child"


def test_a_lock_can_be_used_again(server: Server, name: str) -> None:
    lock = Lockfence(server.client()).lock(name, timeout=2)
    for _ in range(2):
        with pytest.raises(LockLost), lock:
            server.client().execute_command("LOCK.BREAK", name)
        time.sleep(2.1)
        with lock:
            assert lock.lost is None
        time.sleep(2.1)


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.usefixtures("no_checks")
def test_two_releases_at_once_agree(
    server: Server, relay: Relay, name: str, is_lost: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each thread has its own connection, so the second request could overtake the first."""
    monkeypatch.setattr("lockfence.lock.SHORT_TIMEOUT", 60)
    lock, releases = Lockfence(relay.client()).lock(name, 600), []
    assert lock.acquire()
    if is_lost:
        server.client().execute_command("LOCK.BREAK", name)

    def overtake(request: list[bytes]) -> None:
        if request[0] == b"LOCK.RELEASE" and relay.count(b"LOCK.RELEASE") == 1:
            releases.append(threads.submit(lock.release))
            has_overlapped.wait(60)
            wait(releases, timeout=0.2)

    def acquisitions(original=lock._acquisitions):
        found = original()
        if relay.count(b"LOCK.RELEASE"):
            has_overlapped.set()
        return found

    relay.before_passing, lock._acquisitions, has_overlapped = overtake, acquisitions, threading.Event()
    with ThreadPoolExecutor(2) as threads:
        errors = [threads.submit(lock.release).exception(), releases[0].exception()]
    assert [type(error) for error in errors] == [LockLost if is_lost else type(None)] * 2


@pytest.mark.usefixtures("no_checks")
def test_a_child_does_not_wait_for_ever_for_its_parents_release(relay: Relay, name: str) -> None:
    lock, has_arrived, has_forked = Lockfence(relay.client()).lock(name, 600), threading.Event(), threading.Event()
    assert lock.acquire()

    def delay(request: list[bytes]) -> None:
        has_arrived.set()
        has_forked.wait(60)

    relay.before_passing = delay
    with ThreadPoolExecutor(1) as threads:
        release = threads.submit(lock.release)
        assert has_arrived.wait(60)
        if (child := os.fork()) == 0:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(20)
            try:
                lock.release()
            finally:
                os._exit(0)
        has_forked.set()
        release.result()
    assert os.waitpid(child, 0)[1] == 0
