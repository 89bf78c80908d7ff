"""Only the first `resume` of a detached lock wins, and the detached object stops writing."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import fakeredis
import pytest
from relay import Relay
from servers import Server, eventually
from test_threads import data, info, is_free

from lockfence import Fenced, Lockfence, LockLost, NoQuorum, resumes, sql
from lockfence.protocol.detached import Detached
from lockfence.protocol.terms import EXCLUSIVE
from lockfence.testing import FakeLockfence


@pytest.fixture(params=["server", "fake"])
def either(request: pytest.FixtureRequest, locks: Lockfence) -> Lockfence:
    return locks if request.param == "server" else FakeLockfence(fakeredis.FakeRedis())


def detached(locks: Lockfence, name: str) -> str:
    with locks.lock(name, 600, holder="sender") as lock:
        return lock.detach()


def test_only_the_first_resume_wins(either: Lockfence, name: str) -> None:
    text = detached(either, name)
    first = either.resume(text)
    with pytest.raises(LockLost, match="already resumed"):
        either.resume(text)
    assert first.owned() and either.info(name).holder != "sender"
    with either.resume(first.detach()) as second:
        assert second.token == first.token == Detached.parse(text).token
    assert either.info(name) is None


def test_a_detached_lock_and_its_fences_refuse_to_write(either: Lockfence, name: str) -> None:
    group = either.lock_all([name, name + "2"])
    assert group.acquire()
    lock = group.locks[0]
    writers = [lock, group, lock.fence(lock.redis), group.fence(lock.redis)]
    with either.resume(lock.detach()) as resumed, closing(sqlite3.connect(":memory:")) as connection:
        sql.create_table(connection)
        refused = [partial(lock.fence, lock.redis), partial(lock.fence_sql, connection)]
        for writer in writers:
            refused += [writer.check, partial(writer.write, data(name), 1), partial(writer.call, "INCR", data(name))]
            with pytest.raises(Fenced, match="detached"), writer.transaction() as tx:
                tx.call("INCR", data(name))
        for operation in refused:
            with pytest.raises(Fenced, match="detached"):
                operation()
        assert resumed.call("INCR", data(name)) == 1
    group.release()


def test_only_the_same_process_can_retry_a_resume_that_has_run(
    locks: Lockfence, relay: Relay, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = detached(locks, name)
    relay.unconfirms = lambda request: b"OWNER" in request
    with pytest.raises(NoQuorum):
        Lockfence(relay.client()).resume(text)
    with monkeypatch.context() as child, pytest.raises(LockLost, match="already resumed"):
        child.setattr(resumes, "os", type("ForkedOs", (), {"getpid": lambda: 0, "urandom": resumes.os.urandom}))
        locks.resume(text)
    with locks.resume(text), pytest.raises(LockLost, match="already resumed"):
        locks.resume(text)


def test_few_owners_are_remembered(locks: Lockfence, relay: Relay, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumes, "MOST_REMEMBERED", 2)
    relay.unconfirms = lambda request: b"OWNER" in request
    for number in range(4):
        with pytest.raises(NoQuorum):
            Lockfence(relay.client()).resume(detached(locks, f"{name}{number}"))
    assert len(resumes._in_doubt) == 2


@pytest.mark.parametrize(("ttl", "later", "is_remembered"), [(600, 1190, True), (600, 1210, False), (1, 6, True)])
def test_how_long_an_owner_is_remembered(
    ttl: int, later: int, is_remembered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(lock: Detached, now: float) -> bytes:
        monkeypatch.setattr(resumes, "clock", SimpleNamespace(now=lambda: now))
        with pytest.raises(TimeoutError), resumes.new_owner(lock, b"worker") as owner:
            raise TimeoutError
        return owner

    monkeypatch.setattr(resumes, "_in_doubt", {})
    first, second = (Detached(name, b"sender", 1, ttl * 1000, EXCLUSIVE, 1, 0) for name in (b"a", b"b"))
    owner = fail(first, 0)
    fail(second, later)
    assert (fail(first, later) == owner) == is_remembered


@pytest.mark.usefixtures("patient")
def test_a_quorum_is_left_with_only_the_winners_leases(start: Callable[..., Server]) -> None:
    servers = [start() for _ in range(3)]
    locks = Lockfence([server.client() for server in servers])
    lost, won = detached(locks, "lost"), detached(locks, "won")
    for server in servers[:2]:
        server.client().execute_command("LOCK.EXTEND", "lost", Detached.parse(lost).owner, 600_000, "OWNER", "rival")
    with pytest.raises(LockLost, match="already resumed"):
        locks.resume(lost)
    assert is_free(servers[2], "lost") and info(servers[0], "lost")["owner"] == "rival"

    servers[2].client().execute_command("ACL", "SETUSER", "default", "-lock.extend", "-lock.acquire")
    with locks.resume(won):
        eventually(lambda: is_free(servers[2], "won"))


def crashed_with_a_detached_lock(start: Callable[..., Server], count: int) -> tuple[list[Server], str]:
    servers = [start("lockfence.lease-file yes") for _ in range(count)]
    text = detached(Lockfence([server.client() for server in servers]), "lock")
    for server in servers:
        server.kill()
        server.start()
        assert info(server, "lock")["owner"].startswith("stand-in/")
    return servers, text


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("count", [1, 3])
def test_a_lost_resume_has_released_its_stand_in_when_it_returns(start: Callable[..., Server], count: int) -> None:
    servers, text = crashed_with_a_detached_lock(start, count)
    with pytest.raises(LockLost, match="or the server restarted or failed over"):
        Lockfence([server.client() for server in servers]).resume(text)
    assert all(is_free(server, "lock") for server in servers)


def test_a_retry_releases_the_stand_in_that_an_unanswered_resume_took(start: Callable[..., Server]) -> None:
    (server,), text = crashed_with_a_detached_lock(start, 1)
    with closing(Relay(server)) as relay, pytest.raises(NoQuorum):
        relay.unconfirms = lambda request: b"OWNER" in request
        Lockfence(relay.client()).resume(text)
    with pytest.raises(LockLost):
        Lockfence(server.client()).resume(text)
    assert is_free(server, "lock")
