"""Reads through the fence, as docs/recipes.md advises them. tests/network takes them through a failover."""

import pytest
from scenario import WITH_DATA, on, raises
from servers import eventually
from topologies import Single, installed_server
from worker import NODE


@on(*WITH_DATA)
def test_a_stale_read_is_rejected(topology, me, rival, name):
    """Once a lock has a new holder, in any language, earlier holders' reads through the fence are rejected."""
    read = ["GET", name + "data"]
    me.acquire(name=name)
    assert me.call(words=read) is None
    topology.take_away(name)
    rival.acquire(name=name)
    rival.write(key=name + "data", value="new")
    assert rival.call(words=read) == "new"
    with raises("^(Fenced|LockLost)"):
        me.call(words=read)
    rival.release()


@pytest.mark.parametrize("library", ["threads", "node-redis", "go", "jedis"])
def test_a_fenced_read_bypasses_the_cache(monkeypatch, launch, library):
    """A read through the fence reaches the server, even if the client has a cache."""
    monkeypatch.setenv("REDIS_SERVER", installed_server("redis-8.8"))  # redis-py and Jedis cache only from 7.4 on
    with Single() as topology:
        server = topology.clients[topology.primaries[0]]

        def calls(command):
            return server.info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)

        def is_cached(value):
            before = calls("get")
            return me.get(key="data") == value and calls("get") == before

        me = launch(library, topology, environment={"CLIENT_CACHE": "1"})
        me.acquire(name="lock")
        for value in ("1", "2"):
            me.write(key="data", value=value)
            eventually(lambda value=value: is_cached(value))
            before = calls("fence.call")
            assert [me.call(words=["GET", "data"]) for _ in range(3)] == [value] * 3
            assert calls("fence.call") == before + 3


@on(Single, only=NODE)
def test_a_client_without_the_prefix_reads_through_the_same_lock(topology, me, launch, name):
    """A client without a key prefix can read and write through the locks of a client that has one."""
    prefixed = launch(me.library, topology, environment={"KEY_PREFIX": "app:"})
    lock, key = "app:" + name, f"app:{name}data"
    prefixed.acquire(name=name)
    prefixed.write(key=name + "data", value="1")
    with raises("keyPrefix"):
        prefixed.call(words=["GET", name + "data"])
    with raises("^LockHeld"):
        me.acquire(name=lock, wait=0)
    prefixed.release()
    me.acquire(name=lock)
    me.write(key=key, value=str(int(me.call(words=["GET", key])) + 1))
    assert prefixed.get(key=name + "data") == "2"
    me.release()
