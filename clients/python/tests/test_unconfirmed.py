"""The error UNCONFIRMED: the command has run, but the replicas may not have it. That is like a lost reply."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from math import inf
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry
from relay import Relay, Request
from servers import Server, eventually
from test_custom_clients import run
from test_failed_acquires import Kinds, call, locks_of
from test_threads import data, info, is_free

from lockfence import Lockfence, NoQuorum
from lockfence.transport.coroutines import resolved

ACQUIRE, EXTEND = b"LOCK.ACQUIRE", b"LOCK.EXTEND"
IN_DOUBT = "UNCONFIRMED.*the write may or may not have run"

pytestmark = pytest.mark.usefixtures("patient")


def unconfirm(relay: Relay, command: bytes, times: float = inf, key: str | None = None) -> list[Request]:
    """Returns the requests that get the error."""
    unconfirmed: list[Request] = []

    def unconfirms(request: Request) -> bool:
        is_due = request[0] == command and len(unconfirmed) < times and (key is None or request[1] == key.encode())
        if is_due:
            unconfirmed.append(request)
        return is_due

    relay.unconfirms = unconfirms
    return unconfirmed


def owners(relay: Relay) -> set[bytes]:
    return {request[2] for request in relay.requests if request[0] == ACQUIRE}


@pytest.fixture
def relays(start: Callable[..., Server]) -> Iterator[list[Relay]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Relay(start()))) for _ in range(3)]


@pytest.mark.usefixtures("no_checks")
@pytest.mark.parametrize("kind", [redis.Redis, redis.asyncio.Redis])
def test_a_write_or_a_fence_is_in_doubt_and_sent_once(relay: Relay, name: str, kind: Any) -> None:
    async def work(lock: Any) -> None:
        assert await resolved(lock.call("INCR", data(name))) == 1
        connections = relay.connections
        for command, send in (
            (b"FENCE.CALL", lambda: lock.call("INCR", data(name))),
            (b"FENCE.WRITE", lambda: lock.write(data(name) + "2", 1)),
            (b"FENCE.ADVANCE", lambda: lock.fence(lock.redis)),
        ):
            unconfirmed = unconfirm(relay, command)
            with pytest.raises(redis.ConnectionError, match=IN_DOUBT):
                await resolved(send())
            assert len(unconfirmed) == 1
        assert await resolved(lock.call("INCR", data(name))) == 3
        assert relay.connections == connections

    run(kind(port=relay.port), name, work)


def test_a_client_that_retries_every_error_sends_no_second_write(relay: Relay, name: str) -> None:
    client = relay.client(retry=Retry(NoBackoff(), 3), retry_on_error=[redis.ResponseError])
    unconfirm(relay, b"FENCE.CALL", times=1)
    with Lockfence(client).lock(name) as lock, pytest.raises(redis.ConnectionError, match=IN_DOUBT):
        lock.call("INCR", data(name))
    assert client.get(data(name)) == b"1"


def test_a_write_on_a_connection_of_the_library(relay: Relay, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockfence.store.DataServer._can_use", lambda self, redis: False)
    with Lockfence(relay.client()).lock(name) as lock:
        for command, send in ((b"FENCE.WRITE", lock.write), (b"FENCE.ADVANCE", lambda *_: lock.fence(lock.redis))):
            unconfirmed = unconfirm(relay, command)
            with pytest.raises(redis.ConnectionError, match=IN_DOUBT):
                send(data(name), 1)
            assert len(unconfirmed) == 1


@Kinds
@pytest.mark.parametrize(("wait", "times"), [(0, 1), (60, 5)])
@pytest.mark.usefixtures("no_checks")
def test_an_acquire_asks_again_as_the_same_owner(relay: Relay, name: str, kind: str, wait: int, times: int) -> None:
    async def main() -> None:
        unconfirmed = unconfirm(relay, ACQUIRE, times)
        lock = locks_of(kind, relay).lock(name, 600)
        assert await call(lock.acquire, True, wait)
        assert (len(unconfirmed), len(owners(relay)), relay.connections) == (times, 1, 1)
        assert info(relay.server, name)["token"] == lock.token
        await call(lock.release)

    asyncio.run(main())


@Kinds
@pytest.mark.parametrize("wait", [0, 0.2])
def test_an_acquire_that_gives_up_fails_and_leaves_no_lease(relay: Relay, name: str, kind: str, wait: float) -> None:
    async def main() -> None:
        unconfirm(relay, ACQUIRE)
        with pytest.raises(NoQuorum, match="UNCONFIRMED"):
            await call(locks_of(kind, relay).lock(name, 600).acquire, True, wait)
        assert is_free(relay.server, name)

    asyncio.run(main())


def test_a_grant_from_the_queue(locks: Lockfence, relay: Relay, name: str) -> None:
    unconfirm(relay, ACQUIRE)
    waiter = Lockfence(relay.client()).lock(name, 600)
    with ThreadPoolExecutor(1) as threads:
        with locks.lock(name):
            waiting = threads.submit(waiter.acquire, blocking_timeout=60)
            eventually(lambda: info(relay.server, name)["waiters"])
        token = eventually(lambda: info(relay.server, name).get("token"))
        unconfirm(relay, ACQUIRE, times=0)
        assert waiting.result() and waiter.token == token and len(owners(relay)) == 1
    waiter.release()


def test_a_quorum_releases_an_unconfirmed_lease(relays: list[Relay]) -> None:
    locks = Lockfence([relay.client() for relay in relays])
    unconfirm(relays[0], ACQUIRE)
    with locks.lock("a", 600):
        assert not is_free(relays[0].server, "a")
    # The holder asks that server again in the background, and such a request can arrive after the release.
    eventually(lambda: all(is_free(relay.server, "a") for relay in relays))
    unconfirm(relays[1], ACQUIRE)
    with pytest.raises(NoQuorum, match="UNCONFIRMED"):
        locks.lock("b", 600).acquire(blocking=False)
    assert all(is_free(relay.server, "b") for relay in relays)


@pytest.mark.parametrize("times", [1, inf])
@pytest.mark.usefixtures("no_checks")
def test_a_member_of_a_batch(relay: Relay, name: str, times: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockfence.transport.locks.deferral.PLAIN_FOR", 0)  # earlier batches get null receipts
    names = [f"{name}{number:02}" for number in range(31)]
    unconfirmed = unconfirm(relay, ACQUIRE, times, key=names[-2])
    group = Lockfence(relay.client()).lock_all(names, 600)
    if times == 1:
        assert group.acquire(blocking_timeout=60) and unconfirmed[0][-1] == b"DEFER"
        group.release()
    else:
        with pytest.raises(NoQuorum, match="UNCONFIRMED"):
            group.acquire(blocking_timeout=2)
    assert all(is_free(relay.server, each) for each in names)


def test_a_group_that_loses_a_member_on_its_last_try_reports_the_failure(relay: Relay, name: str) -> None:
    """A short lease ends while the server waits for its replicas."""
    names = [name + "a", name + "b"]
    group = Lockfence(relay.client()).lock_all(names, 600)

    def lose_first(request: Request) -> None:
        if request[:2] == [ACQUIRE, names[1].encode()]:
            relay.server.client().execute_command("LOCK.BREAK", names[0])
            eventually(lambda: group.locks[0].lost)

    relay.before_passing = lose_first
    unconfirm(relay, ACQUIRE, key=names[1])
    with pytest.raises(NoQuorum, match="UNCONFIRMED"):
        group.acquire(blocking=False)
    assert all(is_free(relay.server, each) for each in names)


def test_a_renewal_keeps_trying(relay: Relay, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Lockfence(relay.client()).lock(name, 600) as lock:
        hold = lock._acquisition.hold
        unconfirmed, until = unconfirm(relay, EXTEND), hold.valid_until
        monkeypatch.setattr("lockfence.protocol.hold.EARLIEST_RENEWAL", 0)
        eventually(lambda: len(unconfirmed) > 2)
        assert hold.valid_until == until and lock.lost is None
        unconfirm(relay, EXTEND, times=0)
        eventually(lambda: hold.valid_until > until)


@pytest.mark.parametrize("count", [1, 3])
def test_extend_detach_and_resume_can_be_repeated(relays: list[Relay], count: int) -> None:
    def fails(step: Callable[[], object]) -> None:
        for relay in relays:
            unconfirm(relay, EXTEND)
        with pytest.raises(NoQuorum, match="UNCONFIRMED"):
            step()
        for relay in relays:
            unconfirm(relay, EXTEND, times=0)

    locks = Lockfence([relay.client() for relay in relays[:count]])
    with locks.lock("a", 600) as lock:
        fails(lock.extend)
        fails(lock.detach)
        detached = lock.detach()
    fails(lambda: locks.resume(detached))
    with locks.resume(detached) as resumed:
        assert resumed.token == lock.token
