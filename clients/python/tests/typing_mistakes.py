"""mypy must find each of these mistakes: with `strict`, an ignore that is not needed is an error."""

from datetime import timedelta

import redis
import redis.asyncio
import valkey
import valkey.asyncio

import lockfence
import lockfence.asyncio


async def with_asyncio(client: redis.asyncio.Redis | redis.asyncio.RedisCluster | valkey.asyncio.Valkey) -> None:
    lockfence.asyncio.Lockfence(redis.Redis())  # type: ignore[arg-type]
    async with lockfence.asyncio.Lockfence(client).lock("a", timedelta(seconds=5)) as lock:
        lock.write("k", 1)  # type: ignore[unused-coroutine]
        lock.call("INCR", "k")  # type: ignore[unused-coroutine]
        lock.check()  # type: ignore[unused-coroutine]
        lock.fence_sql(object())  # type: ignore[unused-coroutine]
        (await lock.fence(client)).write("k", 1)  # type: ignore[unused-coroutine]


def with_threads(client: redis.Redis | redis.RedisCluster | valkey.Valkey) -> None:
    lockfence.Lockfence(redis.asyncio.Redis())  # type: ignore[arg-type]
    with lockfence.Lockfence([client]).lock("a", limit="3") as lock:  # type: ignore[arg-type]
        lock.write("k", None)  # type: ignore[arg-type]
