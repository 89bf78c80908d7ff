"""Locks behind Sentinel, in a cluster, on a Unix socket, with TLS settings, and with every protocol and encoding."""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.sentinel import Sentinel
from servers import SHORT_TTL, Server, eventually, free_port, state
from test_threads import data, info

import lockfence.asyncio
from lockfence import Fenced, Lockfence, LockLost

Start = Callable[..., Server]


def use(client: Any, name: str) -> None:
    """A lock, a write, one that waits, and one that is late."""
    locks = Lockfence(client)
    with ThreadPoolExecutor(1) as threads, pytest.raises(LockLost), locks.lock(name, timeout=30) as late:
        late.write(data(name), 1)
        next = locks.lock(name)
        waiting = threads.submit(next.acquire)
        eventually(lambda: locks.info(name).waiters)
        client.execute_command("LOCK.BREAK", name)
        assert waiting.result()
        next.write(data(name), 2)
        with pytest.raises(Fenced):
            late.write(data(name), 1)
        next.release()
    assert int(client.get(data(name))) == 2


async def use_async(client: Any, name: str) -> None:
    locks = lockfence.asyncio.Lockfence(client)
    late = locks.lock(name)
    assert await late.acquire()  # a block would be cancelled as soon as the loss is known
    await client.execute_command("LOCK.BREAK", name)
    async with locks.lock(name) as lock:
        await lock.write(data(name), 3)
        with pytest.raises(Fenced):
            await late.write(data(name), 1)
    with pytest.raises(LockLost):
        await late.release()
    assert int(await client.get(data(name))) == 3
    await locks.aclose()
    await client.aclose()


@pytest.mark.parametrize("settings", [{"protocol": 2}, {"protocol": 3, "decode_responses": True}, {"db": 3}])
def test_settings(server: Server, name: str, settings: dict[str, Any]) -> None:
    use(server.client(**settings), name)
    asyncio.run(use_async(redis.asyncio.Redis(port=server.port, **settings), name))


def test_unix_socket_and_password(start: Start, name: str) -> None:
    server = start("unixsocket server.sock", "user alice on >secret ~* &* +@all")
    settings = {"unix_socket_path": str(server.folder / "server.sock"), "username": "alice", "password": "secret"}
    server.client().execute_command("ACL", "SETUSER", "default", "off")
    use(redis.Redis(**settings), name)
    asyncio.run(use_async(redis.asyncio.Redis(**settings), name))


@pytest.mark.long
def test_tls(start: Start, name: str, tmp_path: Path) -> None:
    files = ["-keyout", tmp_path / "key", "-out", tmp_path / "certificate"]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *files, *names], check=True)
    port = free_port()
    own = (f"tls-cert-file {tmp_path}/certificate", f"tls-key-file {tmp_path}/key")
    start(f"tls-port {port}", *own, "tls-auth-clients no")
    settings: Any = {"port": port, "ssl": True, "ssl_ca_certs": str(tmp_path / "certificate")}
    use(redis.Redis(**settings), name)
    asyncio.run(use_async(redis.asyncio.Redis(**settings), name))


def test_few_rights(start: Start) -> None:
    server = start(
        "user worker on >secret ~lock:* ~{acct:*}:* -@all +lock.acquire +lock.extend +lock.release +fence.write"
    )
    worker = server.client(username="worker", password="secret")
    with Lockfence(worker).lock("lock:{acct:42}", timeout=SHORT_TTL) as lock:
        time.sleep(1.5 * SHORT_TTL)
        lock.write("{acct:42}:balance", 1)


@pytest.fixture
def cluster(start: Start) -> list[Server]:
    """Two servers with half of the slots each."""
    buses = [free_port(), free_port()]
    servers = [start("cluster-enabled yes", f"cluster-port {bus}", "cluster-node-timeout 2000") for bus in buses]
    for server, slots in zip(servers, ((0, 8191), (8192, 16383)), strict=True):
        server.client().execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
        server.client().execute_command("CLUSTER", "MEET", "127.0.0.1", servers[0].port, buses[0])
    for server in servers:
        eventually(lambda server=server: b"cluster_state:ok" in server.client().execute_command("CLUSTER", "INFO"))
        eventually(lambda server=server: len(server.client().execute_command("CLUSTER", "SLOTS")) == 2)
        server.client().config_set("cluster-node-timeout", 60_000)  # a stalled node must not count as failed
    return servers


def test_cluster(cluster: list[Server]) -> None:
    for name in ("lock:{a}", "lock:{b}", "lock:{c}", "lock:{d}"):
        use(redis.RedisCluster(host="127.0.0.1", port=cluster[0].port), name)
        asyncio.run(use_async(redis.asyncio.RedisCluster(host="127.0.0.1", port=cluster[0].port), name))


@pytest.mark.long
def test_a_slot_moves(cluster: list[Server]) -> None:
    """The lock is held while its slot moves to the other server."""
    name, slot = "lock:{a}", 15495
    clients = [server.client() for server in reversed(cluster)]
    ids = [client.execute_command("CLUSTER", "MYID") for client in clients]
    with Lockfence(redis.RedisCluster(host="127.0.0.1", port=cluster[0].port)).lock(name, timeout=3) as lock:
        lock.write(data(name), 1)
        clients[1].execute_command("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
        clients[0].execute_command("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
        for key in (name, data(name)):
            clients[0].execute_command("MIGRATE", "127.0.0.1", cluster[0].port, key, 0, 5000)
        time.sleep(1)
        assert lock.lost is None
        for client in reversed(clients):
            client.execute_command("CLUSTER", "SETSLOT", slot, "NODE", ids[1])
        time.sleep(4)
        assert lock.lost is None
        lock.write(data(name), 2)
    assert info(cluster[0], name)["state"] == "free"


def test_sentinel(start: Start, name: str) -> None:
    """The primary dies. Its replica knew of the lock, which goes on."""
    primary = start()
    replica = start(f"replicaof 127.0.0.1 {primary.port}")
    spare = start(f"replicaof 127.0.0.1 {primary.port}", "replica-priority 0")  # or the new primary would pause
    for each in (replica, spare):
        eventually(lambda each=each: each.client().info("replication")["master_link_status"] == "up")
    sentinel = start(
        f"sentinel monitor main 127.0.0.1 {primary.port} 1",
        "sentinel failover-timeout main 5000",
        sentinel=True,
    )
    address = ("127.0.0.1", sentinel.port)
    eventually(lambda: len(sentinel.client().execute_command("SENTINEL", "REPLICAS", "main")) == 2)
    eventually(lambda: state(primary) == "ok")
    manager = Sentinel([address])
    client = manager.master_for("main")
    use(client, name)
    asyncio.run(use_async(redis.asyncio.Sentinel([address]).master_for("main"), name))
    locks = Lockfence(client)

    def address_of(primary: str) -> int | None:
        try:
            port: int = manager.discover_master(primary)[1]
            return port
        except redis.ConnectionError:
            return None

    def down_after(ms: int) -> None:
        """Short only for the failover: Sentinel would also take a stalled server for dead."""
        sentinel.client().execute_command("SENTINEL", "SET", "main", "down-after-milliseconds", ms)

    with locks.lock(name, timeout=600) as lock:
        eventually(lambda: info(replica, name).get("token") == lock.token)
        primary.kill()
        down_after(2000)
        eventually(lambda: address_of("main") == replica.port)
        down_after(30_000)
        eventually(lambda: state(replica) == "ok")
        lock.write(data(name), 5)
    assert replica.client().get(data(name)) == b"5"
    assert info(replica, name)["state"] == "free"
