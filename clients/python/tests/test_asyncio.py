"""Locks for asyncio: what differs from threads."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
from freezegun import freeze_time
from redis.asyncio import Redis
from redis.exceptions import LockError
from servers import SHORT_TTL, Server
from test_threads import data, in_line, info, is_free

from lockfence import Fenced, LockHeld, LockLost
from lockfence.asyncio import Lockfence
from lockfence.testing import AsyncFakeLockfence


@asynccontextmanager
async def connect(server: Server) -> AsyncIterator[tuple[Redis, Lockfence]]:
    async with Redis(port=server.port, decode_responses=True) as client:
        locks = Lockfence(client)
        yield client, locks
        await locks.aclose()


@pytest.mark.usefixtures("unhurried")
def test_a_block_holds_the_lock(server: Server, name: str) -> None:
    async def main() -> None:
        async with connect(server) as (_, locks):
            async with locks.lock(name, timeout=30, blocking_timeout=10) as lock:
                assert await lock.write(data(name), 1, ex=100) == "OK"
                assert await lock.call("INCRBY", data(name), 5) == 6
                with pytest.raises(LockHeld):
                    async with locks.lock(name, blocking_timeout=0.1):
                        pass
                assert not await locks.lock(name).acquire(blocking=False)
            assert is_free(server, name)

    asyncio.run(main())


def test_first_come_first_served(server: Server, name: str) -> None:
    served: list[int] = []

    async def main() -> None:
        async def wait(number: int) -> None:
            async with locks.lock(name):
                served.append(number)

        async with connect(server) as (_, locks), asyncio.TaskGroup() as group, locks.lock(name):
            for number in range(20):
                group.create_task(wait(number))
                while info(server, name)["waiters"] != 1 or in_line(locks, name) != number:
                    await asyncio.sleep(0.01)

    asyncio.run(main())
    assert served == list(range(20))


def test_the_block_is_cancelled_when_the_lock_is_lost(server: Server, name: str) -> None:
    async def main() -> None:
        async with connect(server) as (client, locks):
            with pytest.raises(LockLost, match="broken"):
                async with locks.lock(name, timeout=600):
                    await client.execute_command("LOCK.BREAK", name)
                    await asyncio.sleep(100)
                    pytest.fail("it went on")
            await asyncio.sleep(0)  # the task itself is not cancelled

    asyncio.run(main())


def test_the_event_loop_stands_still(server: Server, name: str) -> None:
    """Another client gets the lock meanwhile. The next write is refused, the next await cancelled."""

    async def main() -> None:
        async with connect(server) as (_, locks):
            with pytest.raises(LockLost):
                async with locks.lock(name, timeout=0.5) as lock:
                    time.sleep(1)
                    assert lock.lost
                    assert server.client().execute_command("LOCK.ACQUIRE", name, "another", 30_000)
                    with pytest.raises(Fenced):
                        await lock.write(data(name), "late")
                    await asyncio.sleep(60)

    asyncio.run(main())


def test_other_errors_and_cancellations_stay_what_they_are(server: Server, name: str) -> None:
    async def main() -> None:
        async with connect(server) as (_, locks):
            with pytest.raises(ZeroDivisionError):
                async with locks.lock(name):
                    server.client().execute_command("LOCK.BREAK", name)
                    raise ZeroDivisionError
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, locks.lock(name):
                    limit.reschedule(0)
                    await asyncio.sleep(60)
            assert is_free(server, name)

    asyncio.run(main())


def test_cancelled_at_any_await(server: Server, name: str) -> None:
    """A task that takes the lock is cancelled after 0, 1, 2 … turns of the event loop. Nothing is left behind."""

    async def take(locks: Lockfence, stage: list[str]) -> None:
        async with locks.lock(name, timeout=600):
            stage.append("held")
            await asyncio.sleep(0)
        stage.append("released")

    async def main() -> None:
        async with connect(server) as (_, locks):
            for held_by_another in (False, True):
                other = locks.lock(name, timeout=600)
                for turns in range(1000):
                    if held_by_another:
                        await other.acquire()
                    stage: list[str] = []
                    task = asyncio.create_task(take(locks, stage))
                    for _ in range(turns):
                        # With this request the server keeps up with the loop, however busy the machine is.
                        if (admin.execute_command("LOCK.INFO", name) or {}).get("waiters"):
                            stage.append("queued")
                        await asyncio.sleep(0)
                    task.cancel()
                    await asyncio.wait([task])
                    if held_by_another:
                        assert info(server, name)["waiters"] == 0
                        await other.release()
                    assert is_free(server, name)
                    if ("queued" if held_by_another else "released") in stage:
                        break
                else:
                    pytest.fail("it never got that far")

    admin = server.client(protocol=3, decode_responses=True)
    asyncio.run(main())


def test_many_event_loops(server: Server, name: str) -> None:
    locks = Lockfence(Redis(port=server.port))

    async def main() -> None:
        async with locks.lock(name):
            pass
        await locks.aclose()

    for _ in range(3):
        asyncio.run(main())
    assert is_free(server, name)


def test_a_transaction_avoids_a_connection_that_was_closed_while_the_loop_was_busy(start):
    server = start()

    async def main():
        async with connect(server) as (_, locks), locks.lock("a") as lock:
            for count in (1, 2):
                async with lock.transaction() as tx:
                    tx.call("INCR", "k")
                assert tx.results == [count]
                server.client().client_kill_filter(_type="normal")

    asyncio.run(main())
    assert is_free(server, "a")


def test_a_loss_is_reported_in_the_context_of_its_holder(server, name):
    request = ContextVar("request")

    async def main():
        told = asyncio.Queue()
        async with connect(server) as (client, locks):
            for each in ("first", "second"):
                request.set(each)
                await locks.lock(name, on_lost=lambda _: told.put_nowait(request.get())).acquire()
                await client.execute_command("LOCK.BREAK", name)
                assert await told.get() == each

    asyncio.run(main())


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize("turns", [0, 1, 2, 3, 4, 6])
def test_a_block_reports_its_loss_beside_another_release(name: str, count: int, turns: int) -> None:
    """The block's own release begins that many turns of the event loop after the other one."""
    names = [f"{name}{number}" for number in range(count)]

    async def main() -> None:
        locks = AsyncFakeLockfence()
        group = locks.lock_all(names)
        with pytest.raises(LockError) as raised:
            async with group:
                locks.break_lock(names[-1])
                other = asyncio.create_task(group.release())
                for _ in range(turns):
                    await asyncio.sleep(0)
                is_first = not other.done()
        assert isinstance(raised.value, LockLost) or not is_first
        with pytest.raises(LockLost):
            await other

    asyncio.run(main())


def test_a_lock_is_renewed_after_the_loops_clock_was_frozen(server: Server, name: str) -> None:
    async def main() -> None:
        async with connect(server) as (_, locks):
            with freeze_time():
                async with locks.lock(name + "frozen", SHORT_TTL):
                    pass
            async with locks.lock(name, SHORT_TTL) as lock:
                await asyncio.sleep(SHORT_TTL)
                assert await lock.owned()

    asyncio.run(main())
