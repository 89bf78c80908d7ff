"""A lock object can be taken again. Work keeps the tokens of the hold in which it began."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing, suppress

import fakeredis
import pytest
import redis
import redis.asyncio
from test_custom_clients import add
from test_threads import data

import lockfence.asyncio
from lockfence import Fence, Fenced, Lockfence, LockLost
from lockfence.testing import FakeLockfence
from lockfence.transport.coroutines import complete, resolved


class Gated(redis.asyncio.Redis):
    """Its commands wait until the test opens the gate."""

    def __init__(self, **settings):
        super().__init__(**settings)
        self.reached, self.gate = asyncio.Event(), asyncio.Event()

    async def execute_command(self, *words, **options):
        self.reached.set()
        await self.gate.wait()
        return await super().execute_command(*words, **options)


@pytest.fixture(params=["lock", "group"])
def make(request, name):
    return lambda locks: locks.lock(name) if request.param == "lock" else locks.lock_all([name, name + "2"])


@pytest.fixture
def retake(client, name):
    async def retake(lock):
        client.execute_command("LOCK.BREAK", name)
        with suppress(LockLost):
            await resolved(lock.release())
        assert await resolved(lock.acquire())

    return retake


@asynccontextmanager
async def held(server, make):
    async with Gated(port=server.port, max_connections=2) as client:
        lock = make(lockfence.asyncio.Lockfence(client))
        await lock.acquire()
        yield lock
        await lock.release()


def test_queued_writes(server, name, make, retake):
    async def main():
        async with held(server, make) as lock:
            writes = [lock.check()]
            for key in (data(name), data(name), data(name) + "2"):
                writes += [lock.write(key, 1), lock.call("INCR", key), add(lock, key)]
            outcomes = asyncio.gather(*writes, return_exceptions=True)
            await lock.redis.reached.wait()
            await retake(lock)
            lock.redis.gate.set()
            assert {type(outcome) for outcome in await outcomes} == {Fenced}
            assert await lock.call("INCR", data(name)) == 1

    asyncio.run(main())


@pytest.mark.parametrize("plain", [False, True])
def test_queued_writes_of_a_fence_that_gets_a_new_token(start, plain):
    server = start(plain=plain)
    Fence(server.client(), "fence", 2).advance()

    async def main():
        async with Gated(port=server.port) as client:
            fence = Fence(client, "fence", 1)
            outcomes = asyncio.gather(*(fence.write("k", 1) for _ in range(3)), fence.check(), return_exceptions=True)
            await client.reached.wait()
            fence.token = 2
            client.gate.set()
            assert {type(outcome) for outcome in await outcomes} == {Fenced}

    asyncio.run(main())


def test_an_open_transaction_with_asyncio(server, name, make, retake):
    async def main():
        async with held(server, make) as lock:
            lock.redis.gate.set()
            with pytest.raises(Fenced):
                async with lock.transaction() as tx:
                    await retake(lock)
                    tx.call("INCR", data(name))
            assert await add(lock, data(name)) == [1]

    asyncio.run(main())


@pytest.mark.parametrize("is_stand_in", [False, True])
def test_an_open_transaction_with_threads(locks, name, make, retake, is_stand_in):
    with make(FakeLockfence(fakeredis.FakeRedis()) if is_stand_in else locks) as lock:
        with pytest.raises(Fenced), lock.transaction() as tx:
            complete(retake(lock))
            tx.call("INCR", data(name))
        with tx:
            tx.call("INCR", data(name))
        assert tx.results == [1]


def test_a_transaction_that_is_opened_before_its_hold(locks, client, name, make, retake):
    lock = make(locks)
    for _ in range(2):
        with lock.transaction() as tx:
            tx.call("INCR", data(name))
            lock.acquire()
        lock.release()
    with pytest.raises(Fenced), lock.transaction() as tx, lock:
        tx.call("INCR", data(name))
        complete(retake(lock))
    assert client.get(data(name)) == b"2"


@pytest.mark.parametrize("expiry", [None, 600])
def test_a_fence_that_is_being_advanced(server, client, name, make, retake, expiry):
    """A later holder's fence may have expired meanwhile, and a group must not mix the tokens of two holds."""

    async def main():
        async with held(server, make) as lock:
            token = getattr(lock, "token", None)
            fence = asyncio.create_task(lock.fence(lock.redis, expiry=expiry))
            await lock.redis.reached.wait()
            await retake(lock)
            lock.redis.gate.set()
            if token and not expiry:
                assert (await fence).token == token
            else:
                with pytest.raises(Fenced, match="taken again"):
                    await fence

    asyncio.run(main())


def test_the_sql_fences_of_a_group(client, name, retake):
    with closing(sqlite3.connect(":memory:")) as connection, Lockfence(client).lock_all([name, name + "2"]) as both:
        lockfence.sql.create_table(connection)
        tokens = {lock.name: lock.token for lock in both.locks}
        connection.create_function("retake", 0, lambda: complete(retake(both)))
        connection.execute("CREATE TRIGGER each_row AFTER INSERT ON lockfence_fences BEGIN SELECT retake(); END")
        both.fence_sql(connection)
        assert dict(connection.execute("SELECT name, token FROM lockfence_fences")) == tokens
        assert both.locks[0].token > tokens[name]
