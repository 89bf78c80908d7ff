"""Every argument and attribute of the locks for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import sys

from pytest import raises
from redis.asyncio import Redis

from lockfence import Fence, Fenced, LockHeld, LockLost
from lockfence.asyncio import Lock, Lockfence

clients = [Redis(port=int(port)) for port in sys.argv[1:]]
client, data = clients[:2]
locks = Lockfence(redis=client)
early = locks.lock("made outside of the event loop")


async def main():
    async with locks.lock(name="a", timeout=20, blocking=True, blocking_timeout=10, on_lost=print) as lock:
        assert isinstance(lock, Lock) and lock.redis is client and lock.lost is None
        assert (lock.name, lock.timeout, lock.blocking, lock.blocking_timeout) == ("a", 20, True, 10)
        assert await lock.write(key="k", value=1, ex=60) == b"OK"
        assert await asyncio.create_task(lock.call("INCRBY", "k", 2)) == 3
        assert await lock.check() == lock.token
        assert await locks.lock("a").acquire(blocking=True, blocking_timeout=0.01) is False
        with raises(LockHeld):
            async with locks.lock("a", None, False):
                pass
        fence = await lock.fence(redis=data, name="other")
        assert isinstance(fence, Fence) and (fence.redis, fence.name, fence.token) == (data, "other", lock.token)
        assert await fence.write("k", 1) == b"OK"

    assert await Fence(data, "f", 42).advance() == 42
    with raises(Fenced):
        await Fence(data, "f", 41).write("k", 1)

    assert await asyncio.create_task(early.acquire()) is True
    assert await asyncio.create_task(early.release()) is None

    told = []
    with raises(LockLost):
        async with locks.lock("c", 30, True, None, told.append) as lock:
            await client.execute_command("LOCK.BREAK", "c")
            await asyncio.sleep(60)
    assert told == [lock.lost]

    quorum = Lockfence(clients)
    async with quorum.lock("quorum") as lock:
        assert (await lock.fence(data)).name == "fence:quorum"
    for each in (locks, quorum, *clients):
        await each.aclose()


asyncio.run(main())
print("done")
