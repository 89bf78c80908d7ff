"""A lease that stays only for `hold_at_least` is marked as finished, so that nobody takes its holder for a hung one."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

import pytest
import redis.asyncio
from relay import Relay
from servers import Proxy, Server, eventually

import lockfence.asyncio
from lockfence import Lockfence, LockLost
from lockfence.protocol.messages import fields

HOUR = 3600


def holder_of(server: Server, name: str) -> str:
    """If the lease stays for about an hour."""
    state = fields(server.client(protocol=2).execute_command("LOCK.INFO", name))
    assert state[b"ttl-ms"] > 1000 * HOUR / 2
    return str(state[b"owner"].decode().rpartition("/")[0])


@pytest.mark.usefixtures("no_checks")
def test_the_release_marks_the_lease_with_its_only_request(server: Server, relay: Relay, name: str) -> None:
    locks = Lockfence(relay.client())
    with locks.lock(name, HOUR, hold_at_least=HOUR, holder="job"):
        assert holder_of(server, name) == "job"
        relay.requests.clear()
    assert holder_of(server, name) == "finished:job"
    assert [request[0] for request in relay.requests if name.encode() in request] == [b"LOCK.EXTEND"]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.usefixtures("patient")
def test_groups_and_resumed_locks_are_marked_on_every_server(start: Callable[..., Server], size: int) -> None:
    async def main() -> None:
        locks = lockfence.asyncio.Lockfence([redis.asyncio.Redis(port=server.port) for server in servers], holder="job")
        async with locks.lock_all(list("abcd"), hold_at_least=HOUR):
            pass
        async with locks.lock("e", hold_at_least=HOUR) as lock:
            detached = await lock.detach()
        await (await locks.resume(detached)).release()

    servers = [start() for _ in range(size)]
    asyncio.run(main())
    assert {holder_of(server, name) for server in servers for name in "abcde"} == {"finished:job"}


def test_a_release_whose_reply_is_lost_is_repeated(server: Server, proxy: Proxy, name: str) -> None:
    with Lockfence(proxy.client()).lock(name, hold_at_least=HOUR, holder="job") as lock:
        lock.extend()  # only a connection that has worked is opened again at once
        proxy.harm[b"finished:"] = math.inf
    assert not proxy.harm and holder_of(server, name) == "finished:job"


def test_a_lock_that_reaches_max_hold_is_marked(server: Server, locks: Lockfence, name: str) -> None:
    with (
        pytest.raises(LockLost, match="max_hold"),
        locks.lock(name, HOUR, hold_at_least=HOUR, max_hold=0.05, holder="j"),
    ):
        eventually(lambda: holder_of(server, name) == "finished:j")
    assert holder_of(server, name) == "finished:j"


def test_the_longest_name_makes_room_for_the_mark(server: Server, locks: Lockfence, name: str) -> None:
    with locks.lock(name, hold_at_least=HOUR, holder="x" + "é" * 239):
        pass
    assert holder_of(server, name) == "finished:x" + "é" * 234
