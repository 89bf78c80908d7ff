"""Uses the Python library as a test tells it: worker.py threads|asyncio topology [host:]port…"""

import asyncio
import inspect
import json
import os
import sys
from functools import cache

import psycopg
import redis
import redis.asyncio

import lockfence
import lockfence.asyncio

HOST = "127.0.0.1"
library, topology, *servers = sys.argv[1:]
is_async = library == "asyncio"
driver = redis.asyncio if is_async else redis


def address(server):
    host, _, port = str(server).rpartition(":")
    return host or HOST, int(port)


@cache
def connect(topology, *servers):
    if topology == "quorum":
        return [connect("single", server) for server in servers]
    if topology == "sentinel":
        return driver.Sentinel([address(server) for server in servers], socket_timeout=5).master_for("main")
    host, port = address(servers[0])
    return (driver.RedisCluster if topology == "cluster" else driver.Redis)(host=host, port=port)


async def done(result):
    """Lets the same code serve both APIs."""
    return await result if inspect.isawaitable(result) else result


def seconds(ms):
    return None if ms is None else ms / 1000


class Worker:
    def __init__(self):
        api = lockfence.asyncio if is_async else lockfence
        min_replicas = int(os.environ.get("MIN_REPLICAS", 0))
        self.locks = api.Lockfence(connect(topology, *servers), holder=library, min_replicas=min_replicas)
        self.lock = self.writer = self.sql = None

    async def take(self, make, name, ttl=30_000, wait=None, hold_at_least=0, **mode):
        lock = make(name, seconds(ttl), blocking_timeout=seconds(wait), hold_at_least=seconds(hold_at_least), **mode)
        if not await done(lock.acquire()):
            raise lockfence.LockHeld("acquire() returned False")
        self.lock = self.writer = lock

    async def acquire(self, name, **options):
        await self.take(self.locks.lock, name, **options)
        return self.lock.token

    async def acquire_all(self, names, **options):
        await self.take(self.locks.lock_all, names, **options)

    async def resume(self, text):
        self.lock = self.writer = await done(self.locks.resume(text))
        return self.lock.token

    def release(self):
        return self.lock.release()

    def detach(self):
        return self.lock.detach()

    def lost(self):
        return self.lock.lost is not None

    async def holder(self, name):
        info = await done(self.locks.info(name))
        return info and info.holder

    async def fence(self, port=None, topology="single", servers=None, expiry=None):
        data = connect(topology, *(servers or [port]))
        self.writer = await done(self.lock.fence(data, expiry=seconds(expiry)))

    def write(self, key, value):
        return self.writer.write(key, value)

    async def transaction(self, commands):
        if is_async:
            async with self.writer.transaction() as tx:
                for command in commands:
                    tx.call(*command)
        else:
            with self.writer.transaction() as tx:
                for command in commands:
                    tx.call(*command)
        return tx.results

    async def begin(self, url, fenced):
        self.sql = self.sql or await done((psycopg.AsyncConnection if is_async else psycopg).connect(url))
        if fenced:
            await done(self.lock.fence_sql(self.sql))

    async def commit(self, balances):
        for name, balance in balances:
            await done(self.sql.execute("UPDATE accounts SET balance = %s WHERE name = %s", [balance, name]))
        await done(self.sql.commit())

    async def serve(self, request, arguments):
        try:
            return {"result": await done(getattr(self, request)(**arguments))}
        except Exception as error:
            name = type(error).__name__
            if isinstance(error, lockfence.LockLost):
                name = "LockLost"
            if self.sql:
                name = "SessionEnded" if self.sql.broken else name
                await done(self.sql.close())
                self.sql = None
            return {"error": f"{name}: {error}"}


async def main():
    worker = Worker()
    requests = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    async for line in requests:
        print(json.dumps(await worker.serve(*json.loads(line)), default=bytes.decode), flush=True)


asyncio.run(main())
