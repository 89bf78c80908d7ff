"""Several locks, and several commands in one step."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from math import inf

import pytest
import redis
from redis.exceptions import LockError
from servers import eventually
from test_asyncio import connect
from test_settings import cluster_of_one
from test_threads import data, info, is_free

from lockfence import Fenced, Lockfence, LockHeld, LockLost


@pytest.fixture
def names(name):
    return [name + "a", name + "b"]


def transfer(writer, names):
    with writer.transaction() as tx:
        tx.call("DECRBY", data(names[0]), 30)
        tx.call("INCRBY", data(names[1]), 30)
    return tx.results


def test_a_transfer_happens_whole_or_not_at_all(server, client, locks, names):
    told = []
    with pytest.raises(LockLost), locks.lock_all([*reversed(names), names[0]], on_lost=told.append) as both:
        assert [lock.name for lock in both.locks] == names
        assert transfer(both, names) == [-30, 30] and both.owned()
        client.execute_command("LOCK.BREAK", names[1])
        with pytest.raises(Fenced):
            transfer(both, names)
        assert eventually(lambda: told) == [both.lost]
        with pytest.raises(Fenced):
            transfer(both, names)
    assert client.mget(map(data, names)) == [b"-30", b"30"]
    assert all(is_free(server, name) for name in names)


def test_opposite_orders_do_not_deadlock(server, client, names):
    def work(order):
        locks = Lockfence(server.client())
        for _ in range(30):
            with locks.lock_all(order, blocking_timeout=60) as both:
                transfer(both, order)

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(work, [names, names[::-1]]))
    assert client.mget(map(data, names)) == [b"0", b"0"]


@pytest.mark.usefixtures("unhurried")
def test_all_or_none(server, locks, names):
    group = locks.lock_all(names, blocking_timeout=0.05, hold_at_least=600)
    with locks.lock(names[1]), pytest.raises(LockHeld) as error, group:
        pass
    assert error.value.lock_name == names[1] and is_free(server, names[0])
    assert group.acquire()
    group.release()


def test_one_request_that_is_never_repeated(start, client, proxy, names):
    with Lockfence(proxy.client()).lock_all(names) as both:
        transfer(both, names)
        proxy.harm[b"\nDECRBY\r"] = inf
        with pytest.raises(redis.ConnectionError, match="may or may not"):
            transfer(both, names)
    assert client.get(data(names[1])) == b"60"
    own = start().client()
    with Lockfence(own).lock_all(names) as both:
        transfer(both, names)
        transfer(both, names)
        assert [own.info("commandstats")[f"cmdstat_{each}"]["calls"] for each in ("eval", "evalsha")] == [1, 1]
        own.script_flush()
        assert transfer(both, names) == [-90, 90]


@pytest.mark.parametrize("protocol", [2, 3])
def test_values_and_replies(server, name, protocol):
    text = "') é \r\n" * 300_000
    client = server.client(decode_responses=True, protocol=protocol)
    with Lockfence(client).lock(name) as lock, lock.transaction() as tx:
        tx.call("GET", data(name))
        tx.call("RPUSH", data(name), text, 1.5)
        tx.call("LRANGE", data(name), 0, -1)
    assert tx.results == [None, 2, [text, "1.5"]]


def test_mistakes_change_nothing(client, locks, name):
    with locks.lock(name) as lock:
        for error, mistake in [
            (ZeroDivisionError, lambda tx: 1 / 0),
            (LockError, lambda tx: tx.results),
            (redis.DataError, lambda tx: tx.call("SET", data(name), None)),
            (redis.ResponseError, lambda tx: tx.call("NOSUCH")),
        ]:
            with pytest.raises(error), lock.transaction() as tx:
                tx.call("SET", data(name), 1)
                mistake(tx)
        with pytest.raises(LockError, match="inside"):
            tx.call("SET", data(name), 1)
    assert not client.exists(data(name))
    with pytest.raises(TypeError, match="list of names"):
        locks.lock_all("ab")
    with pytest.raises(LockError, match="at least one"):
        locks.lock_all([])


def test_slots(start):
    client = redis.RedisCluster("127.0.0.1", cluster_of_one(start).port)
    for held, written in [(["{a}1", "{b}"], ["{a}1", "{a}2"]), (["{a}1"], ["{a}1", "{b}"])]:
        with Lockfence(client).lock_all(held) as group, pytest.raises(redis.ResponseError, match="in braces"):
            transfer(group, written)
    with Lockfence(client).lock_all(["{a}1", "{a}2"]) as group:
        assert transfer(group, ["{a}1", "{a}2"]) == [-30, 30]


def test_with_asyncio(server, names):
    async def main():
        async with connect(server) as (client, locks):
            async with locks.lock(names[1]):
                waiting = asyncio.create_task(locks.lock_all(names).acquire())
                while not info(server, names[1])["waiters"]:
                    await asyncio.sleep(0.01)
                waiting.cancel()
                await asyncio.wait([waiting])
                assert is_free(server, names[0])
            with pytest.raises(LockLost):
                async with locks.lock_all(names) as both:
                    with pytest.raises(TypeError, match="async with"), both.transaction():
                        pass
                    async with both.transaction() as tx:
                        tx.call("SET", data(names[0]), 1)
                    await client.execute_command("LOCK.BREAK", names[1])
                    await asyncio.sleep(600)
            assert tx.results == ["OK"] and is_free(server, names[0])

    asyncio.run(main())
