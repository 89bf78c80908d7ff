"""Clients that a program has adapted get their writes as in the releases."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import redis
import redis.asyncio
import valkey
import valkey.asyncio
from servers import Server
from test_threads import data

import lockfence.asyncio
from lockfence import Fence, Fenced, Lockfence
from lockfence.transport.driver import resolved

Kinds = pytest.mark.parametrize("kind", [redis.Redis, redis.asyncio.Redis, valkey.Valkey, valkey.asyncio.Valkey])


def run(client: Any, name: str, work: Any) -> None:
    """Calls `work` with a lock of that client, for threads or for asyncio."""

    async def main() -> None:
        is_async = hasattr(client, "aclose")
        locks = (lockfence.asyncio.Lockfence if is_async else Lockfence)(client)
        lock = locks.lock(name)
        await resolved(lock.acquire())
        await work(lock)
        await resolved(lock.release())
        await resolved(locks.aclose() if is_async else locks.close())
        await resolved(client.aclose() if is_async else client.close())

    if hasattr(client, "aclose"):
        asyncio.run(main())
    else:
        with pytest.raises(StopIteration):
            main().send(None)


@Kinds
def test_a_single_connection_keeps_its_database(server: Server, name: str, kind: Any) -> None:
    client = kind(port=server.port, single_connection_client=True)

    async def work(lock: Any) -> None:
        await resolved(client.select(4))
        fence = await resolved(lock.fence(client))
        await resolved(fence.write(data(name), 1))
        assert await resolved(fence.call("INCR", data(name))) == 2
        assert await resolved(fence.check()) == lock.token

    run(client, name, work)
    assert [server.client(db=db).exists(data(name), f"fence:{name}") for db in (0, 4)] == [0, 2]


def test_a_transaction_does_not_follow_select(server: Server, locks: Lockfence, name: str) -> None:
    with server.client(single_connection_client=True) as client, locks.lock(name) as lock:
        client.select(4)
        with pytest.raises(Fenced, match="no lock or fence"), lock.fence(client).transaction() as tx:
            tx.call("INCR", data(name))


@Kinds
@pytest.mark.parametrize("place", ["subclass", "instance", "driver"])
def test_an_own_execute_command(server: Server, name: str, kind: Any, place: str, monkeypatch: Any) -> None:
    seen, original = [], kind.execute_command

    def execute_command(self: Any, *words: Any, **options: Any) -> Any:
        seen.append(words[0])
        return original(self, *words, **options)

    own = {"execute_command": execute_command} if place == "subclass" else {}
    client = type("Child", (type("Parent", (kind,), own),), {})(port=server.port)

    async def work(lock: Any) -> None:
        if place == "instance":
            client.execute_command = execute_command.__get__(client)
        elif place == "driver":  # as tracers do
            monkeypatch.setattr(kind, "execute_command", execute_command)
        await resolved(lock.write(data(name), 1))
        await resolved(lock.call("INCR", data(name)))
        await resolved(lock.check())
        await resolved(lock.fence(client))

    run(client, name, work)
    assert seen == ([] if place == "driver" else ["FENCE.WRITE", "FENCE.CALL", "FENCE.CHECK", "FENCE.ADVANCE"])


@Kinds
def test_response_callbacks(server: Server, name: str, kind: Any) -> None:
    client = kind(port=server.port)

    async def work(lock: Any) -> None:
        client.set_response_callback("FENCE.CALL", lambda reply: [reply])
        assert await resolved(lock.call("INCR", data(name))) == [1]

    run(client, name, work)


def test_clients_of_one_pool_keep_their_own_ways(server: Server, client: redis.Redis, name: str) -> None:
    Fence(client, name, 1).advance()
    with client.client() as single:
        single.select(4)
        Fence(single, name, 2).advance()
        assert (Fence(client, name, 1).check(), Fence(single, name, 2).check()) == (1, 2)
        single.select(0)
