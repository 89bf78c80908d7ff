"""Fences without the module, behind a proxy that shards by key."""

import itertools
from contextlib import ExitStack, closing

import pytest
from scenario import on, raises
from servers import Server
from sharding_proxy import ShardingProxy
from topologies import Single, connect


@pytest.fixture
def proxy(request):
    with ExitStack() as stack:
        shards = [stack.enter_context(closing(Server(plain=True))) for _ in range(2)]
        yield stack.enter_context(closing(ShardingProxy(shards, **getattr(request, "param", {}))))


def keys_by_shard(proxy, name):
    """Two keys on the shard of the lock's fence, and one on the other shard. None has braces."""
    home = proxy.shard_of(f"fence:{name}".encode())
    keys = [f"key:{number}" for number in range(20)]
    near = [key for key in keys if proxy.shard_of(key.encode()) is home]
    return near[0], near[1], next(key for key in keys if key not in near)


def data_of(proxy):
    """All data, after a check that each key is on its shard."""
    data = {}
    for shard in proxy.shards:
        for key in connect(shard).scan_iter():
            assert proxy.shard_of(key.encode()) is shard, key
            if not key.startswith("fence:"):
                data[key] = connect(shard).get(key)
    return data


@on(Single)
@pytest.mark.parametrize("proxy", [{"hides": False}, {"hides": True}], indirect=True, ids=["plain to see", "hidden"])
def test_a_write_reaches_its_shard_or_is_refused(topology, me, name, proxy):
    """Behind a proxy that shards by key, a write reaches its shard or is refused."""
    near, _, far = keys_by_shard(proxy, name)
    me.acquire(name=name)
    me.fence(port=proxy.port)
    me.write(key=near, value="1")
    me.write(key=name, value="2")
    with raises("same part in braces"):
        me.write(key=far, value="3")
    assert data_of(proxy) == {near: "1", name: "2"}
    me.release()


@on(Single)
def test_every_key_of_a_transaction_must_be_on_the_shard_of_its_fence(topology, me, rival, name, proxy):
    """Behind a proxy that shards by key, a write reaches its shard or is refused."""
    near, also_near, far = keys_by_shard(proxy, name)
    me.acquire(name=name)
    me.fence(port=proxy.port)
    for commands in ([["INCR", near], ["INCR", far]], [["MSET", near, "1", far, "1"]]):
        with raises("^(?!Fenced).*same part in braces"):
            me.transaction(commands=commands)
    assert me.transaction(commands=[["INCR", near], ["INCR", also_near]]) == [1, 1]
    topology.take_away(name)
    rival.acquire(name=name)
    rival.fence(port=proxy.port)
    with raises("^(Fenced|LockLost)"):
        me.transaction(commands=[["INCR", near]])
    assert data_of(proxy) == {near: "1", also_near: "1"}
    rival.release()


@on(Single)
def test_the_fences_of_a_group_go_to_their_own_shards(topology, me, name, proxy):
    """Behind a proxy that shards by key, a write reaches its shard or is refused."""
    names = (f"{me.library}:{number}" for number in itertools.count())
    apart = [
        next(each for each in names if proxy.shard_of(f"fence:{each}".encode()) is shard) for shard in proxy.shards
    ]
    me.acquire_all(names=apart)
    me.fence(port=proxy.port)
    with raises("fence"):
        me.transaction(commands=[["INCR", name]])
    assert data_of(proxy) == {}
    me.release()
