"""Threads or tasks share one lock object. Neither a block nor a refused caller ends a hold that is not its own."""

from __future__ import annotations

import asyncio
import copy
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any
from unittest import mock

import fakeredis
import pytest
from redis.exceptions import LockError

import lockfence.asyncio
from lockfence import LockLost
from lockfence.testing import FakeLockfence

RELEASED_EARLY = "was released inside its block"


@pytest.fixture(params=["lock", "group"])
def is_group(request: pytest.FixtureRequest) -> bool:
    return request.param == "group"


def shared(client: Any, is_group: bool) -> tuple[Any, Any]:
    locks = FakeLockfence(client)
    return locks, locks.lock_all(["a", "b"]) if is_group else locks.lock("a")


@pytest.mark.parametrize("other_has_block", [False, True])
def test_a_block_leaves_another_threads_hold(is_group: bool, other_has_block: bool) -> None:
    locks, lock = shared(fakeredis.FakeRedis(), is_group)
    with ThreadPoolExecutor(1) as other, ExitStack() as other_block:
        with pytest.raises(LockError, match=RELEASED_EARLY), lock:
            lock.release()
            other.submit((lambda: other_block.enter_context(lock)) if other_has_block else lock.acquire).result()
        assert locks.info("a")
        other.submit(other_block.close if other_has_block else lock.release).result()
        assert not locks.info("a")


def test_a_block_that_a_pool_ends_leaves_another_threads_hold(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeRedis(), is_group)
    with ThreadPoolExecutor(1) as entering, ThreadPoolExecutor(1) as ending, ExitStack() as block:
        entering.submit(block.enter_context, lock).result().release()
        with lock:
            assert RELEASED_EARLY in str(ending.submit(block.close).exception())
            assert locks.info("a")
        assert not locks.info("a")


def test_a_block_releases_what_its_own_thread_has_acquired_again(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeRedis(), is_group)
    with lock:
        lock.release()
        assert lock.acquire()
    assert not locks.info("a")


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_block_leaves_another_tasks_block(is_group: bool, is_lost: bool) -> None:
    locks, lock = shared(fakeredis.FakeAsyncRedis(), is_group)
    entered, may_end = asyncio.Event(), asyncio.Event()

    async def second() -> None:
        async with lock:
            entered.set()
            await may_end.wait()

    async def main() -> None:
        with pytest.raises(LockError, match=RELEASED_EARLY):
            async with lock:
                await lock.release()
                other = asyncio.create_task(second())
                await entered.wait()
        assert await locks.info("a")
        if is_lost:
            locks.break_lock("a")
            with pytest.raises(LockLost):
                await other
        else:
            may_end.set()
            await other
        assert not await locks.info("a")

    asyncio.run(main())


def test_the_loss_of_another_tasks_hold_cancels_no_block(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeAsyncRedis(), is_group)

    async def acquire() -> None:
        assert await lock.acquire()

    async def main() -> None:
        has_finished = False
        with suppress(LockError):
            async with lock:
                await lock.release()
                await asyncio.create_task(acquire())
                locks.break_lock("a")
                for _ in range(10):
                    await asyncio.sleep(0)
                has_finished = True
        assert has_finished

    asyncio.run(main())


def test_a_loss_cancels_the_blocks_of_all_copies_of_an_object() -> None:
    locks = FakeLockfence(fakeredis.FakeAsyncRedis())
    template, entered = locks.lock("a", shared=True), asyncio.Barrier(3)

    async def read() -> None:
        with pytest.raises(LockLost):
            async with copy.copy(template):
                await entered.wait()
                await asyncio.Event().wait()

    async def main() -> None:
        readers = asyncio.gather(read(), read())
        await entered.wait()
        locks.break_lock("a")
        await readers

    asyncio.run(main())


def test_a_block_ends_after_a_release_that_has_failed_in_it(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeAsyncRedis(), is_group)

    async def main() -> None:
        with pytest.raises(LockLost):
            async with lock:
                locks.break_lock("a")
                await lock.release()

    asyncio.run(main())


async def in_its_own_task(acquire: Any) -> Any:
    """As `asyncio.wait_for` does on Python 3.11."""
    return await asyncio.create_task(acquire)


def test_a_block_releases_what_it_has_acquired_again_under_wait_for(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeAsyncRedis(), is_group)

    async def main() -> None:
        async with lock:
            await lock.release()
            assert await in_its_own_task(lock.acquire())
        assert not await locks.info("a")

    asyncio.run(main())


def test_a_task_that_is_refused_under_wait_for_cannot_release(is_group: bool) -> None:
    locks, lock = shared(fakeredis.FakeAsyncRedis(), is_group)
    was_refused, is_free = asyncio.Event(), asyncio.Event()

    async def second() -> None:
        try:
            with pytest.raises(LockError, match="in use"):
                await asyncio.wait_for(lock.acquire(), 60)
            assert not await lock.owned()
            with pytest.raises(LockError, match="held by another thread or task"):
                await lock.release()
        finally:
            was_refused.set()
        await is_free.wait()
        assert await in_its_own_task(lock.acquire())
        await lock.release()

    async def main() -> None:
        assert await in_its_own_task(lock.acquire())
        other = asyncio.create_task(second())
        await was_refused.wait()
        for own_attempt in (lock.acquire(), in_its_own_task(lock.acquire())):
            with pytest.raises(LockError, match="release it first"):
                await own_attempt
        await lock.release()
        is_free.set()
        await other
        assert not await locks.info("a")

    asyncio.run(main())


def test_a_mock_of_acquire_can_be_awaited() -> None:
    lock = mock.create_autospec(lockfence.asyncio.Lock, instance=True)
    lock.acquire.return_value = True
    assert asyncio.run(lock.acquire(blocking=False))
    with mock.patch.object(lockfence.asyncio.Lock, "acquire") as acquire:
        assert isinstance(acquire, mock.AsyncMock)
