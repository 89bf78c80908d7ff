"""The same for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import sys

from redis.asyncio import Redis

from lockfence.asyncio import Lockfence
from lockfence.testing import AsyncFakeLockfence


async def job():
    events = []
    real = Lockfence(Redis(port=int(sys.argv[1])), observer=events.append)
    for locks in (real, AsyncFakeLockfence(observer=events.append)):
        async with locks.lock("a") as lock:
            detached = await lock.detach()
        async with await locks.resume(detached):
            pass
    assert [event.outcome for event in events] == ["granted", "detached", "granted", "released"] * 2


asyncio.run(job())
print("done")
