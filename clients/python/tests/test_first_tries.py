"""A wait begins with a try on the shared connection, and blocks on one of its own only if the lock is busy."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
import redis.asyncio
from relay import Relay
from servers import eventually
from test_threads import info, is_free

import lockfence.asyncio
from lockfence import Lockfence
from lockfence.transport.locks.receipts import CHECK

pytestmark = pytest.mark.usefixtures("patient", "no_checks")


def with_tasks(relay: Relay, work: Callable[[lockfence.asyncio.Lockfence], Awaitable[None]]) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis(port=relay.port) as client:
            await work(lockfence.asyncio.Lockfence(client))

    asyncio.run(main())


async def until(check: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, check)


async def use(locks: lockfence.asyncio.Lockfence, name: str) -> None:
    async with locks.lock(name, 600):
        pass


def test_tasks_with_free_locks_share_one_connection(relay: Relay, name: str) -> None:
    async def work(locks: lockfence.asyncio.Lockfence) -> None:
        await asyncio.gather(*(use(locks, f"{name}{number}") for number in range(50)))

    with_tasks(relay, work)
    assert (relay.connections, relay.count(b"LOCK.ACQUIRE")) == (1, 50)


def test_a_thread_needs_one_connection_for_a_free_lock(relay: Relay, name: str) -> None:
    with Lockfence(relay.client()).lock(name, 600):
        pass
    assert (relay.connections, relay.count(b"LOCK.ACQUIRE")) == (1, 1)


def test_a_busy_lock_keeps_no_other_task_waiting(relay: Relay, locks: Lockfence, name: str) -> None:
    async def work(for_tasks: lockfence.asyncio.Lockfence) -> None:
        with locks.lock(name, 600):
            waiter = asyncio.create_task(use(for_tasks, name))
            await until(lambda: any(b"WAIT" in request for request in relay.requests))
            await use(for_tasks, name + "free")
            assert not waiter.done() and info(relay.server, name)["waiters"] == 1 and relay.connections == 2
        await waiter

    with_tasks(relay, work)


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_cancelled_try_leaves_nothing_and_fails_no_other(
    relay: Relay, locks: Lockfence, name: str, is_busy: bool
) -> None:
    holder = locks.lock(name, 600)
    if is_busy:
        assert holder.acquire()

    async def work(for_tasks: lockfence.asyncio.Lockfence) -> None:
        await use(for_tasks, name + "connect")
        relay.holds = lambda latest: True
        tasks = [asyncio.create_task(use(for_tasks, name + suffix)) for suffix in ("before", "", "after")]
        await until(lambda: not is_free(relay.server, name + "after"))
        tasks[1].cancel()
        await until(lambda: relay.count(b"LOCK.RELEASE") == 2)
        relay.holds = lambda latest: False
        before, cancelled, after = await asyncio.gather(*tasks, return_exceptions=True)
        assert before is after is None and isinstance(cancelled, asyncio.CancelledError)

    with_tasks(relay, work)
    if is_busy:
        holder.release()
    assert is_free(relay.server, name) and info(relay.server, name)["waiters"] == 0 and relay.connections == 1


def test_a_user_who_may_not_confirm_waits_on_connections_of_its_own(relay: Relay, name: str) -> None:
    """On the shared connection, each grant would wait for the replicas in turn."""

    async def work(locks: lockfence.asyncio.Lockfence) -> None:
        servers = locks._drivers.servers
        servers.forbidden[servers.clients[0]].add(CHECK)
        await use(locks, name)

    with_tasks(relay, work)
    assert [b"WAIT" in request for request in relay.requests if request[0] == b"LOCK.ACQUIRE"] == [True]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_try_that_is_given_up_fails_no_request_that_has_time_left(
    relay: Relay, name: str, is_cancelled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A wait has less patience with a silent server than a renewal."""
    monkeypatch.setattr("lockfence.protocol.terms.LONG_TIMEOUT", 60)

    async def work(locks: lockfence.asyncio.Lockfence) -> None:
        held = locks.lock(name + "held", 600)
        assert await held.acquire()
        monkeypatch.setattr("lockfence.protocol.place.LONGEST_SILENCE", 0.2)
        relay.holds = lambda latest: True
        waiter = asyncio.create_task(use(locks, name))
        await until(lambda: relay.count(b"LOCK.ACQUIRE") > 1)
        extension = asyncio.create_task(held.extend())
        await until(lambda: relay.count(b"LOCK.EXTEND"))
        if is_cancelled:
            waiter.cancel()
        await asyncio.sleep(0.3)
        other = asyncio.create_task(use(locks, name + "other"))
        await until(lambda: extension.done() or not is_free(relay.server, name + "other"))
        monkeypatch.setattr("lockfence.protocol.place.LONGEST_SILENCE", 20)
        relay.holds = lambda latest: False
        await asyncio.gather(extension, other, asyncio.wait([waiter]))
        assert waiter.cancelled() if is_cancelled else waiter.result() is None
        await held.release()

    with_tasks(relay, work)
    assert is_free(relay.server, name)


def test_a_waiter_leaves_a_shared_connection_that_hangs(
    relay: Relay, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failover behind one address, that connection stays until its oldest request has timed out."""
    monkeypatch.setattr("lockfence.protocol.terms.LONG_TIMEOUT", 60)

    async def work(locks: lockfence.asyncio.Lockfence) -> None:
        held = locks.lock(name + "held", 600)
        assert await held.acquire()
        relay.holds = lambda latest: latest[0].startswith(b"LOCK.")
        extension = asyncio.create_task(held.extend())
        await until(lambda: relay.count(b"LOCK.EXTEND"))
        monkeypatch.setattr("lockfence.protocol.place.LONGEST_SILENCE", 0.2)
        waiter = asyncio.create_task(use(locks, name))
        await until(lambda: relay.count(b"LOCK.ACQUIRE") > 2)
        relay.holds = lambda latest: False
        await asyncio.gather(extension, waiter)
        await held.release()

    with_tasks(relay, work)
    assert [b"WAIT" in request for request in relay.requests if request[0] == b"LOCK.ACQUIRE"][1:3] == [False, True]
