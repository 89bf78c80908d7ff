"""Writes share the user's pool with each other, with the program, and with other event loops."""

from __future__ import annotations

import asyncio
import gc
import os
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import fakeredis
import pytest
import redis
import redis.asyncio
import valkey.asyncio
from servers import Server, eventually
from test_custom_clients import add, run
from test_settings import cluster_of_one
from test_threads import data

import lockfence.asyncio
from lockfence import Fence, Lockfence
from lockfence.testing import FakeLockfence

Start = Callable[..., Server]
AsyncKinds = pytest.mark.parametrize(
    "kind", [redis.asyncio.Redis, redis.asyncio.RedisCluster, valkey.asyncio.Valkey, valkey.asyncio.ValkeyCluster]
)


def server_for(kind: Any, start: Start) -> Server:
    return cluster_of_one(start) if "Cluster" in kind.__name__ else start()


def blocked(server: Server) -> int:
    return server.client().info("clients")["blocked_clients"]


@pytest.mark.long
@AsyncKinds
def test_tasks_leave_half_of_the_pool_to_the_program(start: Start, kind: Any) -> None:
    server = server_for(kind, start)
    client = kind(host="127.0.0.1", port=server.port, max_connections=6)

    async def work(lock: Any) -> None:
        fence = await lock.fence(client, "{a}fence")
        server.client().client_pause(60_000, all=False)
        calls = [lock.call("INCR", f"{{a}}{number}") for number in range(20)]
        writes = asyncio.gather(*calls, *(add(fence, f"{{a}}tx{number}") for number in range(20)))
        await asyncio.to_thread(eventually, lambda: blocked(server) >= 3)
        assert await asyncio.gather(*(client.get("{a}own") for _ in range(3))) == [None] * 3
        server.client().client_unpause()
        assert await writes == [1] * 20 + [[1]] * 20

    run(client, "{a}", work)


@pytest.mark.parametrize("kind", [redis.Redis, redis.RedisCluster])
def test_threads_do_too(start: Start, kind: Any) -> None:
    server = server_for(kind, start)
    client = kind(host="127.0.0.1", port=server.port, max_connections=4)
    with Lockfence(client).lock("{a}", 600) as lock, ThreadPoolExecutor(10) as threads:
        server.client().client_pause(60_000, all=False)
        writes = threads.map(lambda _: lock.call("INCR", "{a}k"), range(10))
        eventually(lambda: blocked(server) >= 2)
        assert client.get("{a}k") is None
        server.client().client_unpause()
        assert sorted(writes) == list(range(1, 11))
        assert sum(each["cmd"] == "fence.call" for each in server.client().client_list()) <= 2


def test_writes_behind_a_silent_server_give_up_together(start: Start, monkeypatch: Any) -> None:
    monkeypatch.setattr("lockfence.store.POOL_PATIENCE", 0)
    monkeypatch.setattr("lockfence.store.LEAST_TIMEOUT", 0)
    server = start()

    async def work(lock: Any) -> None:
        server.client().client_pause(60_000, all=False)
        writes = [lock.call("INCR", "same" if number % 2 else f"k{number}") for number in range(100)]
        errors = await asyncio.gather(*writes, return_exceptions=True)
        server.client().client_unpause()
        assert {type(error) for error in errors} == {redis.TimeoutError}
        assert sum("has not run" in str(error) for error in errors) > 90

    run(redis.asyncio.Redis(port=server.port, socket_timeout=0.3, retry=None, max_connections=2), "a", work)


def test_a_callers_time_limit_ends_the_wait_for_a_turn(start: Start) -> None:
    server = start()

    async def work(lock: Any) -> None:
        server.client().client_pause(60_000, all=False)
        first = asyncio.create_task(lock.call("INCR", "k"))
        await asyncio.to_thread(eventually, lambda: blocked(server))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await lock.call("INCR", "k")
        server.client().client_unpause()
        assert [await first, await lock.call("INCR", "k")] == [1, 2]

    run(redis.asyncio.Redis(port=server.port), "a", work)


class Overtaking(redis.asyncio.Redis):
    """Each command is delayed less than the one before."""

    turns = 100

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        self.turns -= 3
        for _ in range(self.turns):
            await asyncio.sleep(0)
        return await super().execute_command(*words, **options)


def test_writes_to_one_key_keep_their_order(server: Server, name: str) -> None:
    async def push(lock: Any, number: int) -> None:
        if number % 3 == 0:
            async with lock.transaction() as tx:
                tx.call("RPUSH", data(name), number)
        else:
            await lock.call("RPUSH", data(name).encode() if number % 2 else data(name), number)

    async def work(lock: Any) -> None:
        pushes = [asyncio.create_task(push(lock, number)) for number in range(20)]
        await asyncio.sleep(0)
        pushes.pop().cancel()
        pushes.pop(5).cancel()
        await asyncio.gather(*pushes, *(lock.write(f"{name}:last", number) for number in range(10)))

    run(Overtaking(port=server.port), name, work)
    assert list(map(int, server.client().lrange(data(name), 0, -1))) == [*range(5), *range(6, 19)]
    assert server.client().get(f"{name}:last") == b"9"


def test_the_fake_keeps_that_order_too() -> None:
    async def main() -> None:
        client = fakeredis.FakeAsyncRedis()
        async with FakeLockfence(client).lock("a") as lock:
            await asyncio.gather(*(lock.call("RPUSH", "k", number) for number in range(20)))
        assert list(map(int, await client.lrange("k", 0, -1))) == list(range(20))

    asyncio.run(main())


def test_a_write_within_a_hook_does_not_wait_for_the_outer_one(server: Server, name: str) -> None:
    class Auditing(redis.asyncio.Redis):
        lock_for_audit: Any = None

        async def execute_command(self, *words: Any, **options: Any) -> Any:
            if "outer" in words:
                await asyncio.gather(self.lock_for_audit.call("RPUSH", data(name), "inner"))
            return await super().execute_command(*words, **options)

    async def work(lock: Any) -> None:
        lock.redis.lock_for_audit = lock
        assert await lock.call("RPUSH", data(name), "outer") == 2

    run(Auditing(port=server.port, max_connections=1), name, work)


async def job(locks: Any) -> None:
    async with locks.lock("{a}") as lock:
        await asyncio.gather(*(lock.call("INCR", f"{{a}}{number}") for number in range(3)))
        await add(lock, "{a}0")


def in_a_loop_closed_by_hand(work: Any) -> None:
    loop = asyncio.new_event_loop()
    loop.run_until_complete(work)
    loop.close()


@pytest.mark.long
@AsyncKinds
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_one_event_loop_for_each_job(start: Start, kind: Any) -> None:
    server = server_for(kind, start)
    client = kind(host="127.0.0.1", port=server.port)
    locks = lockfence.asyncio.Lockfence(client)
    for run_job in (asyncio.run, in_a_loop_closed_by_hand, in_a_loop_closed_by_hand, asyncio.run):
        run_job(job(locks))
    assert asyncio.run(client.mget("{a}0", "{a}1")) == [b"8", b"4"], "the program can still use its client"


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_pool_whose_lock_belongs_to_an_earlier_loop(start: Start) -> None:
    client = redis.asyncio.Redis.from_pool(redis.asyncio.BlockingConnectionPool(port=start().port, max_connections=1))
    locks = lockfence.asyncio.Lockfence(client)

    async def beside_the_program() -> None:
        async with locks.lock("a") as lock:
            await asyncio.gather(lock.call("INCR", "k"), client.ping(), lock.call("INCR", "k"), client.ping())
            return await client.get("k")

    assert [asyncio.run(beside_the_program()) for _ in range(2)] == [b"2", b"4"]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("elsewhere", ["thread", "child"])
def test_a_write_leaves_the_connections_of_a_running_loop_alone(start: Start, elsewhere: str) -> None:
    client = redis.asyncio.Redis(host="127.0.0.1", port=start().port)  # a thread may be in the resolver at the fork
    locks = lockfence.asyncio.Lockfence(client)

    def in_a_child() -> None:
        if (pid := os.fork()) == 0:
            status = 1
            try:
                asyncio.run(job(locks))
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(pid, 0)[1] == 0

    async def main() -> None:
        await job(locks)
        connection = await client.client_id()
        await asyncio.to_thread(in_a_child if elsewhere == "child" else lambda: asyncio.run(job(locks)))
        assert (await client.client_id(), await client.get("{a}0")) == (connection, b"4")
        await client.aclose()

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_write_keeps_neither_its_value_nor_its_client(client: redis.Redis, server: Server, name: str) -> None:
    class Value(bytearray):
        pass

    async def main() -> None:
        own, value = redis.asyncio.Redis(port=server.port, client_name=name), Value(b"large")
        await Fence(own, name, 1).write(data(name), memoryview(value))
        reference = weakref.ref(value)
        del value
        gc.collect()
        assert reference() is None
        del own
        gc.collect()
        await asyncio.to_thread(eventually, lambda: name not in [each["name"] for each in client.client_list()])

    Fence(client, name, 1).advance()
    asyncio.run(main())
