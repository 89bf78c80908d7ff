"""Blocks in generators that their consumer abandons."""

import asyncio
import threading

import pytest
from servers import eventually
from test_asyncio import connect
from test_threads import info

from lockfence import LockLost


def rows(lock):
    with lock:
        yield 1


def test_the_same_thread_gets_the_lock_after_max_hold(locks, name):
    abandoned = rows(first := locks.lock(name, 600, max_hold=0.5))
    next(abandoned)
    with locks.lock(name) as second:
        abandoned.close()
        assert isinstance(first.lost, LockLost) and second.owned()


@pytest.mark.parametrize("depth", [0, 2])
def test_a_task_gets_the_lock_again_after_a_break(server, name, depth):
    async def rows(locks, depth):
        if depth:
            async for row in rows(locks, depth - 1):
                yield row
        else:
            async with locks.lock(name, 600) as lock:
                yield lock.token

    async def main():
        async with connect(server) as (_, locks):
            tokens = []
            for _ in range(3):
                async for token in rows(locks, depth):
                    tokens.append(token)
                    break
            assert tokens == sorted(set(tokens))
            async with locks.lock(name):
                pass

    asyncio.run(main())


def test_the_garbage_collector_may_end_a_block_on_the_renewal_thread(server, locks, name):
    abandoned, closed = rows(locks.lock(name, 60, hold_at_least=600)), threading.Event()
    next(abandoned)
    renewals = locks._drivers.current().background.reactor
    renewals.post(abandoned.close)
    renewals.post(closed.set)
    eventually(closed.is_set, seconds=20)
    assert info(server, name)["ttl-ms"] > 500_000
