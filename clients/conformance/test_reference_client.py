"""The reference client of docs/clients, which follows that page's rules on a plain driver."""

import runpy
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis
from link import Link
from servers import ROOT, Server, eventually

CLIENT = runpy.run_path(str(ROOT / "docs/clients/reference_client.py"))
locked, LockBusy = CLIENT["locked"], CLIENT["LockBusy"]
LOCK = "lock:{job}"
LONG = 600


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


def connect(port: int) -> redis.Redis:
    return CLIENT["connect"](f"redis://127.0.0.1:{port}")


def calls(server: Server, command: str, kind: str = "calls") -> int:
    statistics = {name.lower(): counts for name, counts in server.client().info("commandstats").items()}
    return statistics.get(f"cmdstat_{command}", {}).get(kind, 0)


def test_waiters_take_turns_and_lose_no_update(server: Server) -> None:
    client = connect(server.port)

    def add_one(_: int) -> None:
        with locked(client, LOCK, LONG, LONG) as lock:
            assert lock.is_held()
            lock.call("SET", "{job}:count", int(lock.call("GET", "{job}:count") or 0) + 1)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add_one, range(40)))
    assert client.get("{job}:count") == b"40"


def test_a_renewal_reports_a_broken_lock_and_its_writes_are_rejected(server: Server) -> None:
    with locked(connect(server.port), LOCK, 3, 0) as lock:
        server.client().execute_command("LOCK.BREAK", LOCK)
        eventually(lambda: lock.held_until == 0)
        assert not lock.is_held()
        with pytest.raises(redis.ResponseError, match=r"^FENCED"):
            lock.call("SET", "{job}:count", 1)


@pytest.mark.parametrize("wait", [0, 0.1])
def test_a_busy_lock_leaves_no_waiter_behind(server: Server, wait: float) -> None:
    client = connect(server.port)
    with locked(client, LOCK, LONG, 0), pytest.raises(LockBusy), locked(client, LOCK, LONG, wait):
        pytest.fail("two holders")
    assert client.execute_command("LOCK.ACQUIRE", LOCK, "next/1", 1000)


def test_a_server_that_grants_nothing_is_not_a_busy_lock() -> None:
    with (
        closing(Server(f"lockfence.quarantine-ms {LONG * 1000}")) as server,
        pytest.raises(redis.ResponseError, match=r"^QUARANTINE"),
        locked(connect(server.port), LOCK, LONG, 0.1),
    ):
        pytest.fail("a grant in a quarantine")


def test_a_release_is_repeated_until_the_server_accepts_it(server: Server) -> None:
    admin = server.client()

    def work() -> None:
        with locked(connect(server.port), LOCK, LONG, 0):
            admin.config_set("min-replicas-to-write", 1)

    with ThreadPoolExecutor() as threads:
        worker = threads.submit(work)
        try:
            eventually(lambda: calls(server, "lock.release", "rejected_calls") >= 5)
        finally:
            admin.config_set("min-replicas-to-write", 0)
        worker.result()
    assert admin.execute_command("LOCK.ACQUIRE", LOCK, "next/1", 1000)


def test_a_write_whose_reply_is_lost_runs_once(server: Server) -> None:
    with (
        closing(Link()) as link,
        locked(connect(link.lead_to(server)), LOCK, LONG, 0) as lock,
        link.stopping("replies", "FENCE.CALL"),
        pytest.raises(redis.TimeoutError),
    ):
        lock.call("INCR", "{job}:count")
    assert eventually(lambda: server.client().get("{job}:count")) == b"1"
