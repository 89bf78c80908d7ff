"""The documented names and arguments for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import sqlite3
import sys

from pytest import raises
from redis.asyncio import Redis

import lockfence.sql
from lockfence import LockLost
from lockfence.asyncio import AsyncFence, AsyncFences, LockGroup, Lockfence

clients = [Redis(port=int(port)) for port in sys.argv[1:]]
client, data = clients[:2]
locks = Lockfence(redis=client, holder="web", min_replicas=0)


async def main():
    connection = sqlite3.connect(":memory:")
    lockfence.sql.create_table(connection)
    async with locks.lock("a", 60, renew=False, hold_at_least=0, holder="job", shared=False, limit=None) as lock:
        assert await lock.owned() and await lock.locked() and await lock.extend(additional_time=5, replace_ttl=False)
        assert (await locks.info(name="a")).holder == "job"
        async with lock.transaction() as tx:
            tx.call("INCRBY", "k", 2)
        assert tx.results == [2]
        fence = await lock.fence(redis=data, name=None, expiry=60)
        assert isinstance(fence, AsyncFence) and await fence.advance(expiry=120) == await fence.check() == lock.token
        await lock.fence_sql(connection=connection)
        text = await lock.detach()
    connection.close()
    async with await locks.resume(detached=text, on_lost=print, renew=True) as resumed:
        assert resumed.token == lock.token

    async with data.pipeline() as pipeline:
        await AsyncFence(pipeline, fence.name, fence.token).write("k", 1)
        assert await pipeline.execute() == [b"OK"]

    told = []
    with raises(LockLost):
        async with locks.lock_all(names=["y", "x"], timeout=30, blocking=True, on_lost=told.append) as both:
            assert isinstance(both, LockGroup) and await both.owned() and await both.extend()
            assert await both.write("k", 1) == b"OK" and await both.call("INCR", "k") == 2 and await both.check()
            fences = await both.fence(redis=data, expiry=None)
            assert isinstance(fences, AsyncFences) and await fences.write("k", 1) == b"OK"
            await client.execute_command("LOCK.BREAK", "x")
            await asyncio.sleep(60)
    assert told == [both.lost]
    for each in (locks, *clients):
        await each.aclose()


asyncio.run(main())
print("done")
