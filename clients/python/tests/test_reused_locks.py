"""A lock object can be acquired again, but never lends work the token of a later hold."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial

import fakeredis
import pytest
import redis
import redis.asyncio
from redis.exceptions import LockError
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
            assert {type(outcome) for outcome in await outcomes} <= {Fenced, RuntimeError}
            assert not await lock.redis.exists(data(name), data(name) + "2")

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


@pytest.fixture(params=["server", "fake"])
def either(request, locks):
    return locks if request.param == "server" else FakeLockfence(fakeredis.FakeRedis())


def test_an_object_that_is_acquired_again_is_a_plain_mutex(either, name, make):
    lock = make(either)
    with lock:
        assert lock.call("INCR", data(name)) == 1
    assert lock.acquire() and lock.owned() and lock.extend() and not lock.lost
    member = getattr(lock, "locks", [lock])[0]
    with closing(sqlite3.connect(":memory:")) as connection:
        for operation in (
            lambda: member.token,
            member.detach,
            lock.check,
            partial(lock.write, data(name), 0),
            partial(lock.call, "INCR", data(name)),
            partial(lock.fence, lock.redis),
            partial(lock.fence_sql, connection),
        ):
            with pytest.raises(RuntimeError, match="with lock as held"):
                operation()
    lock.release()
    assert lock.redis.get(data(name)) == b"1"


def test_a_block_gives_a_handle_for_its_own_hold(either, name, make):
    lock = make(either)
    with lock as first:
        first.write(data(name), 1)
    with lock as second:
        with pytest.raises(Fenced):
            first.write(data(name), 0)
        with pytest.raises(LockError, match="not held"):
            first.release()
        assert not first.owned() and second.owned() and second.call("INCR", data(name)) == 2
    with pytest.raises(RuntimeError, match="belongs to one hold"):
        second.acquire()


def test_a_handle_can_end_its_block(either, name, make):
    make(either).__enter__().__exit__(None, None, None)
    assert either.info(name) is None


def test_a_handle_can_end_its_block_with_asyncio(name, make):
    async def main():
        locks = FakeLockfence(fakeredis.FakeAsyncRedis())
        handle = await make(locks).__aenter__()
        await handle.__aexit__(None, None, None)
        assert await locks.info(name) is None

    asyncio.run(main())


def test_a_block_gives_a_handle_with_asyncio(name, make):
    async def main():
        lock, handles = make(FakeLockfence(fakeredis.FakeAsyncRedis())), []
        for count in (1, 2):
            async with lock as handle:
                handles.append(handle)
                assert await handle.call("INCR", data(name)) == count
        with pytest.raises(Fenced):
            await handles[0].write(data(name), 0)

    asyncio.run(main())


def test_an_open_transaction(locks, client, name, make, retake):
    lock = make(locks)
    with pytest.raises(RuntimeError, match="acquired again"), lock, lock.transaction() as tx:
        tx.call("INCR", data(name))
        complete(retake(lock))
    assert not client.exists(data(name))


def test_a_transaction_that_is_opened_before_its_hold(locks, name, make):
    lock = make(locks)
    with lock.transaction() as tx:
        tx.call("INCR", data(name))
        lock.acquire()
    lock.release()
    assert tx.results == [1]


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
                with pytest.raises(RuntimeError, match="acquired again"):
                    await fence

    asyncio.run(main())


def test_the_sql_fences_of_a_group(client, name, retake):
    both = Lockfence(client).lock_all([name, name + "2"])
    with closing(sqlite3.connect(":memory:")) as connection, both:
        lockfence.sql.create_table(connection)
        tokens = {lock.name: lock.token for lock in both.locks}
        connection.create_function("retake", 0, lambda: complete(retake(both)))
        connection.execute("CREATE TRIGGER each_row AFTER INSERT ON lockfence_fences BEGIN SELECT retake(); END")
        both.fence_sql(connection)
        assert dict(connection.execute("SELECT name, token FROM lockfence_fences")) == tokens


def test_a_thread_that_found_the_object_in_use_cannot_release_it(either, make):
    lock = make(either)
    with ThreadPoolExecutor(1) as refused, ThreadPoolExecutor(1) as worker:
        assert lock.acquire()
        assert "in use" in str(refused.submit(lock.acquire, False).exception())
        for _ in range(2):  # its guard may come only in the next hold
            assert not refused.submit(lock.owned).result()
            assert "held by another thread" in str(refused.submit(lock.release).exception())
            assert worker.submit(lock.owned).result()
            worker.submit(lock.release).result()
            assert lock.acquire()
        lock.release()
        assert refused.submit(lock.acquire).result() and refused.submit(lock.owned).result()
        refused.submit(lock.release).result()


def test_a_task_that_found_the_object_in_use_cannot_release_it(make):
    async def intrude(lock):
        with pytest.raises(LockError, match="in use"):
            await lock.acquire(blocking=False)
        with pytest.raises(LockError, match="held by another thread or task"):
            await lock.release()
        return await lock.owned()

    async def main():
        lock = make(FakeLockfence(fakeredis.FakeAsyncRedis()))
        async with lock:
            assert not await asyncio.create_task(intrude(lock)) and await lock.owned()

    asyncio.run(main())


def test_a_pool_may_end_a_block_on_a_thread_that_was_refused(either, name, make):
    lock = make(either)
    with ThreadPoolExecutor(1) as other, ExitStack() as block:
        block.enter_context(lock)
        assert "in use" in str(other.submit(lock.acquire, False).exception())
        other.submit(block.close).result()
        assert either.info(name) is None
