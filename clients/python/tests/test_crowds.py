"""Many waiters and many locks in one process."""

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise

import pytest
from servers import eventually
from test_asyncio import connect

from lockfence import Lockfence, NoQuorum
from lockfence.testing import AsyncFakeLockfence
from lockfence.transport import clock
from lockfence.transport.locks.pacer import PER_TURN

LONG = pytest.mark.long
MOST_CONNECTIONS = 64


def taken(admin, count):
    names = [f"lock:{number}" for number in range(count)]
    for name in names:
        admin.execute_command("LOCK.ACQUIRE", name, "other", 600_000)
    admin.config_resetstat()
    return names


def release_when_waited_for(admin, names):
    eventually(lambda: admin.info("lockfence")["lockfence_waiters"] >= min(len(names), 24))
    assert admin.info()["connected_clients"] <= MOST_CONNECTIONS + 1
    for name in names:
        admin.execute_command("LOCK.RELEASE", name, "other")


@pytest.mark.parametrize(("waiters", "count"), [(500, 100), *(pytest.param(10_000, n, marks=LONG) for n in (1, 1000))])
def test_tasks(start, waiters, count):
    server = start()
    admin = server.client()
    names = taken(admin, count)

    async def wait(locks, name):
        async with locks.lock(name) as lock:
            return name, lock.token

    async def main():
        async with connect(server) as (_, locks):
            served = asyncio.gather(*(wait(locks, names[number % count]) for number in range(waiters)))
            await asyncio.to_thread(release_when_waited_for, admin, names)
            assert len(set(await served)) == waiters
            assert admin.info()["connected_clients"] <= MOST_CONNECTIONS + 1

    asyncio.run(main())


@pytest.mark.parametrize(("waiters", "count"), [(100, 80), pytest.param(400, 100, marks=LONG)])
def test_threads(start, waiters, count):
    server = start()
    admin, locks = server.client(), Lockfence(server.client())
    names = taken(admin, count)

    def wait(number):
        with locks.lock(names[number % count]) as lock:
            return lock.name, lock.token

    with ThreadPoolExecutor(waiters) as threads, locks.lock("held meanwhile") as held:
        served = threads.map(wait, range(waiters))
        assert held.extend()
        release_when_waited_for(admin, names)
        assert len(set(served)) == waiters
    assert admin.info()["connected_clients"] <= MOST_CONNECTIONS + 1


@pytest.mark.timeout(600)
@pytest.mark.parametrize("wait", [0, 0.5])
def test_a_burst_of_tasks_leaves_the_event_loop_to_the_renewals(start, wait, monkeypatch):
    server = start()
    (name,) = taken(server.client(), 1)
    waiters = 100_000
    if os.environ.get("LOCKFENCE_LENGTH") != "full":
        waiters = 2000
        monkeypatch.setattr("lockfence.protocol.deadline.SHORT_TIMEOUT", 60)  # the machine may be busy

    async def main():
        async with connect(server) as (_, locks), locks.lock("held meanwhile", 600) as held:
            router, requests_by_turn = locks._drivers.current().background, [0]
            route = router.route

            def count(call):
                requests_by_turn[-1] += 1
                route(call)

            router.route = count
            outcomes = asyncio.gather(*(locks.lock(name).acquire(blocking_timeout=wait) for _ in range(waiters)))
            while not outcomes.done():
                requests_by_turn.append(0)
                await asyncio.sleep(0)
            assert await outcomes == [False] * waiters and await held.owned()
            assert max(requests_by_turn) < 3 * PER_TURN

    asyncio.run(main())


@pytest.mark.parametrize("is_block", [False, True])
@pytest.mark.usefixtures("no_checks")
def test_a_burst_for_different_locks_is_set_up_over_many_turns(is_block, monkeypatch):
    """To set all waiters up in one turn would take longer than other locks last."""
    monkeypatch.setattr("lockfence.transport.locks.aio.ARRIVALS_AT_ONCE", 10)
    locks, count = AsyncFakeLockfence(), 20 + PER_TURN
    burst = [locks.lock(f"lock:{number}", 600) for number in range(count)]

    async def main():
        granted = asyncio.gather(*(lock.__aenter__() if is_block else lock.acquire() for lock in burst))
        await asyncio.sleep(0)
        begun = [0]
        while begun[-1] < count:
            begun.append(sum(lock._acquisition is not None for lock in burst))
            await asyncio.sleep(0)
        first, *later = (after - before for before, after in pairwise(begun))
        assert first == 10 and max(later) == PER_TURN and all(await granted)

    asyncio.run(main())


def test_a_task_that_waits_to_begin_counts_as_a_waiter(monkeypatch):
    """For its time limit, for the observer, and for the limit on waiters. A resumed lock does not wait."""
    monkeypatch.setattr("lockfence.transport.locks.aio.ARRIVALS_AT_ONCE", 0)
    monkeypatch.setattr("lockfence.transport.locks.driver.MOST_WAITERS", 2)
    events = []
    locks = AsyncFakeLockfence(observer=events.append)

    async def main():
        async with locks.lock("a", 600) as lock:
            resumed = await locks.resume(await lock.detach())
        events.clear()
        late, cancelled = (asyncio.create_task(locks.lock("a").acquire(blocking_timeout=0.05)) for _ in range(2))
        await asyncio.sleep(0)
        cancelled.cancel()
        time.sleep(0.1)  # this stalls the event loop
        with pytest.raises(StopIteration):
            resumed.__aenter__().send(None)
        with pytest.raises(NoQuorum, match="acquires under way"):
            await locks.lock("b").acquire()
        assert not await late and cancelled.cancelled()
        durations = {event.outcome: event.duration for event in events}
        assert len(events) == 3 and min(durations["held"], durations["cancelled"]) >= 0.1

    asyncio.run(main())


def test_the_wait_does_not_include_the_time_in_a_wrapper_of_acquire(monkeypatch):
    """Even without a crowd, some acquires lose a turn."""
    monkeypatch.setattr("lockfence.transport.locks.aio.ARRIVALS_AT_ONCE", 0)
    events = []

    async def main():
        lock = AsyncFakeLockfence(observer=events.append).lock("a", 600)
        acquire, began = lock.acquire, clock.now()

        async def wrapper():
            time.sleep(0.2)
            return await acquire()

        lock.acquire = wrapper
        async with lock:
            assert events[0].duration < clock.now() - began - 0.2

    asyncio.run(main())


def test_a_crowd_that_stalls_the_event_loop_does_not_blame_the_server(relay, name, monkeypatch):
    """The first requests time out, and one turn of the loop is long meanwhile."""
    monkeypatch.setattr("lockfence.transport.locks.pacer.STALL", 0)
    relay.server.client().execute_command("LOCK.ACQUIRE", name, "other", 600_000)
    relay.holds = lambda latest: latest[0] == b"LOCK.ACQUIRE" and relay.count(b"LOCK.ACQUIRE") <= PER_TURN + 1

    async def main():
        async with connect(relay) as (_, locks):
            tries = [locks.lock(name).acquire(blocking=False) for _ in range(PER_TURN + 1)]
            assert (await asyncio.gather(*tries, return_exceptions=True))[:PER_TURN] == [False] * PER_TURN

    asyncio.run(main())


def test_too_many_waiters_are_refused_at_once(start, monkeypatch):
    monkeypatch.setattr("lockfence.transport.locks.driver.MOST_WAITERS", 3)
    server = start()
    (name,) = taken(server.client(), 1)

    async def main():
        async with connect(server) as (_, locks):
            waiters = [asyncio.create_task(locks.lock(name).acquire()) for _ in range(3)]
            await asyncio.sleep(0)
            with pytest.raises(NoQuorum, match="acquires under way"):
                await locks.lock(name).acquire()
            for waiter in waiters:
                waiter.cancel()
            await asyncio.wait(waiters)
            async with locks.lock("another"):
                pass

    asyncio.run(main())


@pytest.mark.usefixtures("unhurried")
def test_a_full_queue(start, name):
    server = start()
    admin = server.client()
    admin.config_set("lockfence.max-waiters-per-lock", 1)

    def wait(_):
        with Lockfence(server.client()).lock(name) as lock:
            return lock.token

    with ThreadPoolExecutor(3) as threads, Lockfence(admin).lock(name):
        served = threads.map(wait, range(3))
        eventually(lambda: "errorstat_QUEUEFULL" in admin.info("errorstats"))
        assert not Lockfence(admin).lock(name).acquire(blocking_timeout=0.05)
    assert len(set(served)) == 3


@LONG
def test_ten_thousand_locks_stay_renewed(start, monkeypatch):
    monkeypatch.setattr("lockfence.protocol.hold.EARLIEST_RENEWAL", 0)  # a long TTL, without waiting for a sixth of it
    client = start().client()
    locks = Lockfence(client)
    with ExitStack() as stack:
        held = [stack.enter_context(locks.lock(f"lock:{number}", 600)) for number in range(10_000)]
        client.config_resetstat()
        for lock, end in [(lock, lock._acquisition.hold.valid_until) for lock in held]:
            eventually(lambda lock=lock, end=end: lock._acquisition.hold.valid_until > end)
        assert not any(lock.lost for lock in held)
        stats = client.info("stats")
        assert stats["total_commands_processed"] > 5 * stats["total_reads_processed"], "renewals are pipelined"
