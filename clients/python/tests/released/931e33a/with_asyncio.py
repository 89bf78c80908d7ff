"""The same for asyncio: with_asyncio.py PORT PORT PORT"""

import asyncio
import contextvars
import sys

from redis.asyncio import Redis

from lockfence.asyncio import Lockfence

request = contextvars.ContextVar("request", default=None)


class Traced(Redis):
    writers = []

    async def execute_command(self, *words, **options):
        if words[0] == "FENCE.CALL":
            self.writers.append(request.get())
        return await super().execute_command(*words, **options)


async def main():
    client = Traced(port=int(sys.argv[1]))
    locks = Lockfence(client)

    async def add(lock, number):
        request.set(number)
        return await lock.call("INCR", f"count:{number}")

    async with locks.lock("a") as lock:
        # The subclass sees each write in the context of its caller.
        assert await asyncio.gather(*(add(lock, number) for number in range(20))) == [1] * 20
        assert sorted(client.writers) == list(range(20))

        # A cancelled task affects only its own write.
        await client.client_pause(300, all=False)
        cancelled, *others = (asyncio.ensure_future(add(lock, number)) for number in range(5))
        await asyncio.sleep(0.05)
        cancelled.cancel()
        assert await asyncio.gather(*others) == [2] * 4
    await locks.aclose()
    await client.aclose()


asyncio.run(main())
print("done")
