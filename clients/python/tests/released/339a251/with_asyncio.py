"""The same for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import sys

import pytest
from redis.asyncio import Redis

from lockfence import Fenced
from lockfence.asyncio import Lockfence


async def job():
    lock = Lockfence(Redis(port=int(sys.argv[1]))).lock("a")

    # An open transaction does not get the token of the next hold.
    await lock.acquire()
    with pytest.raises(Fenced):
        async with lock.transaction() as tx:
            tx.call("INCR", "n")
            await lock.release()
            await lock.acquire()
    assert await lock.call("INCR", "n") == 1
    await lock.release()


asyncio.run(job())
print("done")
