"""A group is whole at its grant, even if it lost a member while it waited."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from servers import Server, eventually
from test_asyncio import connect
from test_threads import info

from lockfence import Lockfence, LockLost, NoQuorum


@pytest.fixture
def names(client: redis.Redis, name: str) -> list[str]:
    """The second is held."""
    client.execute_command("LOCK.ACQUIRE", name + "b", "other", 600_000)
    return [name + "a", name + "b"]


@pytest.mark.parametrize("is_noticed_in_the_queue", [True, False])
def test_it_starts_again_if_a_member_is_lost(
    server: Server, client: redis.Redis, locks: Lockfence, names: list[str], is_noticed_in_the_queue: bool
) -> None:
    told: list[LockLost] = []
    group = locks.lock_all(names, 600, blocking_timeout=60, on_lost=told.append)
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(group.acquire)
        eventually(lambda: info(server, names[1])["waiters"])
        client.execute_command("LOCK.BREAK", names[0])
        if is_noticed_in_the_queue:
            eventually(lambda: info(server, names[0])["state"] == "held")
        client.execute_command("LOCK.RELEASE", names[1], "other")
        assert waiting.result() and group.owned() and not told
    group.release()


def test_it_also_starts_again_from_the_local_queue(server: Server, names: list[str]) -> None:
    async def main() -> None:
        async with connect(server) as (client, locks):
            ahead = asyncio.create_task(locks.lock(names[1]).acquire())
            group = locks.lock_all(names, 600)
            waiting = asyncio.create_task(group.acquire())
            await asyncio.to_thread(eventually, lambda: info(server, names[0])["state"] == "held")
            await client.execute_command("LOCK.BREAK", names[0])
            await asyncio.to_thread(eventually, lambda: info(server, names[0])["state"] == "held")
            ahead.cancel()
            await client.execute_command("LOCK.RELEASE", names[1], "other")
            assert await waiting and await group.owned()
            await group.release()

    asyncio.run(main())


def test_its_times_count_from_its_grant(
    server: Server, client: redis.Redis, locks: Lockfence, names: list[str]
) -> None:
    group = locks.lock_all(names, 600, renew=False, hold_at_least=900)

    def ends_after_grant() -> int:
        state = info(server, names[0])
        return state["held-ms"] + state["ttl-ms"]

    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(group.acquire)
        eventually(lambda: info(server, names[1])["waiters"] and info(server, names[0])["held-ms"] > 500)
        client.execute_command("LOCK.RELEASE", names[1], "other")
        assert waiting.result()
    assert ends_after_grant() > 600_400
    group.release()
    assert ends_after_grant() > 900_400


def test_it_gives_up_if_the_server_will_always_refuse(server: Server, client: redis.Redis, name: str) -> None:
    client.execute_command("ACL SETUSER", "no-extend", "on", ">secret", "~*", "+@all", "-lock.extend")
    locks = Lockfence(server.client(username="no-extend", password="secret"))
    with pytest.raises(NoQuorum, match="NOPERM"):
        locks.lock_all([name + "a", name + "b"], blocking_timeout=5).acquire()
    assert [entry["count"] for entry in client.acl_log() if entry["username"] == "no-extend"] == [1]
    assert locks.info(name + "a") is None
