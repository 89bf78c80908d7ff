"""A write runs at most once, where the renewals go, and never after it was given up."""

from __future__ import annotations

import asyncio
import pickle
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from math import inf
from typing import Any

import pytest
import redis
import redis.asyncio
import valkey
from redis.backoff import NoBackoff
from redis.retry import Retry
from servers import Proxy, Server, eventually, free_port
from test_threads import data

from lockfence import Fence, Fenced, Lockfence, PartlyApplied
from lockfence.asyncio import AsyncFence

Start = Callable[..., Server]
RETRY = Retry(NoBackoff(), 20)


def test_a_write_is_not_sent_again_after_a_lost_reply(client: redis.Redis, proxy: Proxy, name: str) -> None:
    with Lockfence(proxy.client(retry=RETRY)).lock(name) as lock:
        for count, writer in enumerate([lock, lock.fence(proxy.client(retry=RETRY))], 1):
            proxy.harm[b"INCRBY"] = inf
            with pytest.raises(redis.ConnectionError, match="may or may not"):
                writer.call("INCRBY", data(name), 1)
            assert int(client.get(data(name))) == count


def test_a_write_that_has_not_run_is_sent_again(start: Start) -> None:
    server = start()
    admin, fence = server.client(), Fence(server.client(retry=RETRY), "fence", 1)
    fence.advance()
    admin.replicaof("127.0.0.1", free_port())
    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(fence.call, "INCR", "k")
        eventually(lambda: "errorstat_READONLY" in admin.info("errorstats"))
        admin.replicaof("no", "one")
        assert writing.result() == 1


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """A server that only its test reads from."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        yield listener


def without_handshake(driver: Any, listener: socket.socket) -> Any:
    class Connection(driver.Connection):
        def on_connect_check_health(self, check_health: bool = True) -> object:
            return asyncio.sleep(0) if driver is redis.asyncio else None

    host, port = listener.getsockname()
    return driver.Redis(connection_pool=driver.ConnectionPool(Connection, host=host, port=port, socket_timeout=0.1))


def assert_is_reset(connection: socket.socket) -> None:
    """After an orderly close, TCP would go on delivering what is still on its way."""
    connection.settimeout(60)
    with connection, pytest.raises((ConnectionResetError, BrokenPipeError)):
        while connection.recv(65536):
            pass
        connection.send(b"+OK\r\n")


def test_a_write_that_times_out_is_withdrawn(silent: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockfence.store.LEAST_TIMEOUT", 1)
    with pytest.raises(redis.TimeoutError, match="may or may not"):
        Fence(without_handshake(redis, silent), "fence", 1).write("k", 1)
    assert_is_reset(silent.accept()[0])


def test_a_write_that_is_cancelled_is_withdrawn(silent: socket.socket) -> None:
    async def main() -> None:
        writing = asyncio.create_task(AsyncFence(without_handshake(redis.asyncio, silent), "fence", 1).write("k", 1))
        connection, _ = await asyncio.to_thread(silent.accept)
        assert b"FENCE.WRITE" in await asyncio.to_thread(connection.recv, 65536)
        writing.cancel()
        await asyncio.to_thread(assert_is_reset, connection)

    asyncio.run(main())


@pytest.mark.usefixtures("patient")
def test_writes_follow_the_sentinel_with_the_newest_epoch(start: Start) -> None:
    """The first sentinel is cut off from the others, and still names the old primary."""
    old, new = start(), start()
    sentinels = [start(f"sentinel monitor main 127.0.0.1 {old.port} 2", sentinel=True)]
    moved = (f"sentinel monitor main 127.0.0.1 {new.port} 3", "sentinel config-epoch main 1")
    sentinels += [start(*moved, sentinel=True) for _ in range(2)]
    addresses = [("127.0.0.1", sentinel.port) for sentinel in sentinels]
    client, other = (redis.Sentinel(addresses).master_for("main") for _ in range(2))
    assert client.info()["tcp_port"] == old.port
    with Lockfence(client).lock("a") as lock:
        assert lock.call("INCR", "k") == 1 and lock.fence(other).call("INCR", "k") == 2

    async def main() -> None:
        assert await AsyncFence(redis.asyncio.Sentinel(addresses).master_for("main"), "a", lock.token).call("INCR", "k")

    asyncio.run(main())
    assert (old.client().get("k"), new.client().get("k"), client.get("k")) == (None, b"3", b"3")


@pytest.fixture
def nodes(start: Start) -> list[Server]:
    """Each takes itself for the primary of all slots. The second has the newer epoch."""
    nodes = []
    for epoch in (1, 2):
        nodes.append(start("cluster-enabled yes", f"cluster-port {free_port()}", "cluster-announce-ip 127.0.0.1"))
        nodes[-1].client().execute_command("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        nodes[-1].client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for node in nodes:
        eventually(lambda node=node: b"cluster_state:ok" in node.client().execute_command("CLUSTER", "INFO"))
    return nodes


@pytest.mark.usefixtures("patient")
def test_writes_follow_the_node_with_the_newest_epoch(nodes: list[Server]) -> None:
    seeds = [redis.cluster.ClusterNode("127.0.0.1", node.port) for node in nodes]
    with Lockfence(redis.RedisCluster(startup_nodes=seeds, dynamic_startup_nodes=False)).lock("a") as lock:
        lock.write("{a}k", 1)
    assert [node.client().get("{a}k") for node in nodes] == [None, b"1"]


def test_a_cluster_whose_nodes_were_all_replaced(nodes: list[Server]) -> None:
    old, new = nodes
    client = redis.RedisCluster("127.0.0.1", old.port)
    locks = Lockfence(client)
    with locks.lock("a"):
        pass
    old.kill()
    learned = redis.cluster.ClusterNode("127.0.0.1", new.port)
    client.nodes_manager.startup_nodes = {learned.name: learned}
    with locks.lock("a", blocking_timeout=30) as lock:
        lock.write("{a}k", 1)
    assert new.client().get("{a}k") == b"1"


@pytest.mark.parametrize("driver", [redis, valkey])
def test_a_transaction_that_has_half_run(server: Server, name: str, driver: Any) -> None:
    client, key = driver.Redis(port=server.port), data(name)
    with Lockfence(client).lock(name) as lock:
        with pytest.raises(driver.ResponseError, match=r"^WRONGTYPE") as wrong, lock.transaction() as tx:
            tx.call("INCR", key)
            tx.call("LPUSH", key, 1)
        with pytest.raises(PartlyApplied, match=r"^FENCED") as stale, lock.transaction() as tx:
            tx.call("INCR", key)
            tx.call("INCR", key)
            tx.call("FENCE.CHECK", name, 1)
        with pytest.raises(driver.ResponseError) as first, lock.transaction() as tx:
            tx.call("LPUSH", key, 1)
    assert isinstance(wrong.value, PartlyApplied) and pickle.loads(pickle.dumps(wrong.value)).command == 2
    assert stale.value.command == 3 and not isinstance(stale.value, Fenced)
    assert not isinstance(first.value, PartlyApplied) and client.get(key) == b"3"
