"""Fences on another server, with and without the module."""

import asyncio
from datetime import timedelta

import pytest
import redis
from redis.exceptions import LockError
from test_asyncio import connect
from test_settings import cluster_of_one

from lockfence import Fence, Fenced, LockLost


@pytest.fixture(params=["module", "plain"])
def store(request, start):
    return start(plain=request.param == "plain")


def assert_fenced(fence):
    for action in (fence.check, lambda: fence.write("{k}", "old"), lambda: fence.call("DEL", "{k}")):
        with pytest.raises(Fenced, match="Stop working"):
            action()
    with pytest.raises(Fenced), fence.transaction() as tx:
        tx.call("DEL", "{k}")


def test_the_same_replies_and_errors(locks, store, name):
    data = store.client()
    with locks.lock(name) as lock:
        old = lock.fence(data)
        assert data.ttl(old.name) == -1
        assert old.write("{k}", 1, ex=timedelta(minutes=10)) == b"OK" and 0 < data.ttl("{k}") <= 600
        assert old.write("{k}", 2, nx=True) is None
        assert old.call("INCR", "{k}") == 2 and old.check() == lock.token
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            old.call("LPUSH", "{k}", 1)
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            lock.fence(data, "{k}")
    with locks.lock(name.encode()) as lock:
        lock.fence(data, expiry=timedelta(minutes=10))
        assert 0 < data.ttl(old.name) <= 600
    assert_fenced(old)
    assert_fenced(Fence(store.client(), old.name, old.token))
    assert data.get("{k}") == b"2"


def test_a_group_checks_every_fence(locks, store, name):
    data = store.client()
    with locks.lock_all([name, name + "b"]) as both:
        fences = both.fence(data)
        assert fences.write("{k}", 1) == b"OK"
    with locks.lock(name + "b") as lock:
        lock.fence(data)
    assert_fenced(fences)


def test_the_server_gets_the_module_later(locks, start, name):
    store = start("appendonly yes", plain=True)
    with locks.lock(name) as lock:
        old = lock.fence(store.client())
    store.kill()
    store.plain = False
    store.start()
    assert old.write("{k}", 1) == b"OK"
    with locks.lock(name) as lock:
        assert lock.fence(store.client()).write("{k}", 2) == b"OK"
    assert_fenced(old)


def test_a_cluster_without_the_module(locks, start, name):
    data = redis.RedisCluster("127.0.0.1", cluster_of_one(start, plain=True).port)
    with locks.lock(name) as lock:
        assert lock.fence(data, "fence:{k}").write("{k}", 1) == b"OK"


def test_who_gets_no_fence(client, locks, name):
    with pytest.raises(LockLost), locks.lock(name) as lock:
        client.execute_command("LOCK.BREAK", name)
        assert not lock.owned()
        with pytest.raises(LockLost):
            lock.fence(client)
    for mode in ({"shared": True}, {"limit": 2}):
        with locks.lock(name, **mode) as lock, pytest.raises(LockError, match="cannot have a fence"):
            lock.fence(client)
    assert not client.exists(f"fence:{name}")


def test_with_asyncio(server, store, name):
    async def main():
        async with connect(server) as (_, locks), connect(store) as (data, _):
            async with locks.lock(name) as lock:
                old = await lock.fence(data, expiry=600)
                assert await old.write("k", 1) == "OK"
            async with locks.lock_all([name]) as group, (await group.fence(data)).transaction() as tx:
                tx.call("INCR", "k")
            assert tx.results == [2]
            with pytest.raises(Fenced):
                await old.write("k", 1)

    asyncio.run(main())
