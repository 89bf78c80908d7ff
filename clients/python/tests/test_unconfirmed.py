"""The error UNCONFIRMED: the command has run, but the replicas may not have it. That is like a lost reply."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from math import inf

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry
from relay import Relay, Request
from servers import Server, eventually
from test_threads import data, is_free

from lockfence import Lockfence, NoQuorum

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


@pytest.fixture
def relays(start: Callable[..., Server]) -> Iterator[list[Relay]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Relay(start()))) for _ in range(3)]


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
