"""Connections that are refused, slow to open, or no longer needed."""

import asyncio
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis.asyncio
import valkey.asyncio
from servers import eventually, free_port
from test_threads import info

import lockfence.asyncio
from lockfence import Lockfence


@pytest.mark.parametrize("handshake", [{}, {"protocol": 2, "lib_name": None, "lib_version": None}])
def test_a_wait_needs_no_new_connection(start, name, handshake):
    server = start()
    admin, locks = server.client(), Lockfence(valkey.Valkey(port=server.port, **handshake))
    locks.info(name)
    admin.config_set("maxclients", 1)
    admin.execute_command("LOCK.ACQUIRE", name, "rival", 300)
    with locks.lock(name, 600):
        assert admin.info("stats")["rejected_connections"] > 0


def test_a_wait_outlasts_a_slow_name_server(server, name, monkeypatch):
    """A request for waiting is given up sooner than the lookup ends."""
    look_up = socket.getaddrinfo
    monkeypatch.setattr("lockfence.protocol.place.WAIT_SLICE", 0.1)
    monkeypatch.setattr("lockfence.protocol.place.LONGEST_SILENCE", 0.2)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *words: time.sleep(1.2) or look_up(*words))
    with Lockfence(server.client()).lock(name, 600) as lock:
        assert lock.token


@pytest.mark.long
def test_asyncio_outlasts_a_dead_first_name_server(server, name, monkeypatch):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda *words: time.sleep(5.05) or look_up(*words))
    locks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port))
    assert asyncio.run(locks.lock(name, 600, blocking_timeout=60).acquire())


@pytest.mark.parametrize("is_async", [False, True])
def test_the_connections_of_past_waits_close(start, monkeypatch, is_async):
    monkeypatch.setattr("lockfence.transport.locks.idle.IDLE_FOR", 0.1)
    server, names = start(), [f"lock{number}" for number in range(10)]
    admin, locks = server.client(), Lockfence(server.client(client_name="locks"))
    for name in names:
        admin.execute_command("LOCK.ACQUIRE", name, "rival", 600_000)

    def connections():
        return sum(each["name"] == "locks" for each in admin.client_list())

    def end_waits():
        eventually(lambda: all(info(server, name)["waiters"] for name in names))
        time.sleep(0.3)
        assert connections() >= len(names)
        for name in names:
            admin.execute_command("LOCK.RELEASE", name, "rival")
        eventually(lambda: connections() <= 3)

    def take(name):
        with locks.lock(name):
            pass

    async def main():
        locks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port, client_name="locks"))
        await asyncio.gather(asyncio.to_thread(end_waits), *(locks.lock(name).acquire() for name in names))

    if is_async:
        asyncio.run(main())
        return
    with ThreadPoolExecutor(len(names)) as threads:
        waits = threads.map(take, names)
        end_waits()
        list(waits)


def test_the_first_write_with_asyncio_outlives_the_seed(start, name):
    buses = [free_port(), free_port()]
    seed, primary = (start("cluster-enabled yes", f"cluster-port {bus}") for bus in buses)
    primary.client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    seed.client().execute_command("CLUSTER", "MEET", "127.0.0.1", primary.port, buses[1])
    eventually(lambda: all(b"state:ok" in each.client().execute_command("CLUSTER", "INFO") for each in (seed, primary)))

    async def main():
        clients = [kind("127.0.0.1", seed.port) for kind in (redis.asyncio.RedisCluster, valkey.asyncio.ValkeyCluster)]
        held = [lockfence.asyncio.Lockfence(client).lock(f"{name}{at}") for at, client in enumerate(clients)]
        assert all([await lock.acquire() for lock in held])
        seed.kill()
        assert [await lock.call("INCR", f"{name}:count") for lock in held] == [1, 2]
        for client in clients:
            await client.aclose()

    asyncio.run(main())
