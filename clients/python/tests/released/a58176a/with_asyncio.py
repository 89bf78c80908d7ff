"""The same for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import inspect
import sys

from redis.asyncio import Redis

from lockfence.asyncio import Lockfence

client = Redis(port=int(sys.argv[1]), max_connections=4)
locks = Lockfence(client)
lock = locks.lock("a")
assert inspect.iscoroutinefunction(lock.write)


async def push(number):
    if number % 2:
        await lock.call("RPUSH", "log", number)
    else:
        async with lock.transaction() as tx:
            tx.call("RPUSH", "log", number)


async def job():
    # A coroutine gets the token of the hold in which it is awaited.
    clear = lock.call("DEL", "log")
    async with lock:
        await clear

        # Writes to one key keep their order.
        await asyncio.gather(*map(push, range(30)))
        assert list(map(int, await lock.call("LRANGE", "log", 0, -1))) == list(range(30))

        # Writes leave room in the pool for the program.
        assert all(await asyncio.gather(*(lock.write(f"k{number}", 1) for number in range(30)), client.ping()))


# One client serves one event loop after the other.
for _ in range(2):
    asyncio.run(job())
print("done")
