"""An expired lease is reported within a second, whatever the driver is doing, and `lost` never blocks."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
import redis
import redis.asyncio
from servers import SHORT_TTL, Server, eventually

import lockfence.asyncio
from lockfence import Lockfence, LockLost
from lockfence.transport import clock

BLOCKED_HOST = "blocked.invalid"


class Gate:
    """Once closed, it blocks its callers until the test ends."""

    def __init__(self) -> None:
        self.is_closed, self.has_blocked, self.opens = False, False, threading.Event()

    def enter(self) -> None:
        if self.is_closed:
            self.has_blocked = True
            self.opens.wait(60)


def resolver_behind(gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, *arguments: Any, **options: Any) -> Any:
        if host == BLOCKED_HOST:
            gate.enter()
            host = "127.0.0.1"
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def assert_on_time(lock: Any, told: float) -> None:
    assert 0 <= told - lock._acquisition.hold.valid_until < 1


def test_threads(start: Callable[..., Server], locks: Lockfence, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    server = start()
    gates = {cause: Gate() for cause in ("resolver", "credentials", "handshake")}
    resolver_behind(gates["resolver"], monkeypatch)

    class Credentials(redis.CredentialProvider):
        def get_credentials(self) -> tuple[str, str]:
            gates["credentials"].enter()
            return "default", "any"

    def handshake(connection: Any) -> None:
        gates["handshake"].enter()
        connection.on_connect()

    clients = {
        "resolver": server.client(host=BLOCKED_HOST),
        "credentials": server.client(credential_provider=Credentials()),
        "handshake": server.client(redis_connect_func=handshake),
    }
    told: dict[str, float] = {}
    held = {
        cause: Lockfence(client).lock(cause, SHORT_TTL, on_lost=lambda _, key=cause: told.update({key: clock.now()}))
        for cause, client in clients.items()
    }
    with ThreadPoolExecutor(2 * len(held)) as threads, locks.lock(name, SHORT_TTL) as healthy:
        try:
            for cause, lock in held.items():
                assert lock.acquire()
                gates[cause].is_closed = True
            server.client().client_kill_filter(_type="normal")
            writes = [threads.submit(lock.write, "key", 1) for lock in held.values()]
            for lock in held.values():
                threads.submit(lock.owned)
            eventually(lambda: len(told) == len(held), 30)
            for cause, lock in held.items():
                assert gates[cause].has_blocked and lock.lost and not lock.owned()
                assert_on_time(lock, told[cause])
            assert not any(write.done() for write in writes) and healthy.owned()
        finally:
            for gate in gates.values():
                gate.opens.set()


def test_asyncio(start: Callable[..., Server], monkeypatch: pytest.MonkeyPatch) -> None:
    server, resolver, handshakes = start(), Gate(), Gate()
    resolver_behind(resolver, monkeypatch)

    async def handshake(connection: Any) -> None:
        await asyncio.to_thread(handshakes.enter)
        await connection.on_connect()

    async def work(number: int, gate: Gate, **settings: Any) -> None:
        pool = redis.asyncio.BlockingConnectionPool(port=server.port, client_name=f"c{number}", **settings)
        pool.connection_kwargs |= {"socket_connect_timeout": 600, "socket_timeout": 600}  # only the loss ends the write
        client, told = redis.asyncio.Redis(connection_pool=pool), []
        lock = lockfence.asyncio.Lockfence(client).lock(
            f"lock{number}", SHORT_TTL, on_lost=lambda _: told.append(clock.now())
        )
        with suppress(LockLost):
            async with lock:
                gate.is_closed = True
                for each in server.client().client_list():
                    if each["name"] == f"c{number}":
                        server.client().client_kill_filter(_id=each["id"])
                try:
                    await lock.write("key", 1)
                except asyncio.CancelledError:
                    told.append(clock.now())
                    assert gate.has_blocked and lock.lost
                    raise
                finally:
                    gate.opens.set()
        assert len(told) == 2
        assert_on_time(lock, max(told))

    async def main() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(32))
        await asyncio.gather(work(1, resolver, host=BLOCKED_HOST), work(2, handshakes, redis_connect_func=handshake))

    asyncio.run(main())
