"""A primary that holds its replies until its replicas have the change: lockfence.replica-wait-ms."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import pytest
import redis
import redis.asyncio
from relay import Relay
from servers import Proxy, Server, eventually, state
from test_custom_clients import add, run
from test_readers import line_up, release
from test_threads import info

import lockfence.asyncio
from lockfence import Fence, Lockfence, NoQuorum
from lockfence.transport.coroutines import resolved


def with_replica(primary, replica):
    """While the only replica is silent, locks pause."""
    primary.replica = replica
    primary.client().set("warm", 1)
    eventually(lambda: primary.client().wait(1, 100) and replica.client().get("warm"))
    primary.client().config_set("lockfence.replica-wait-ms", 60_000)
    eventually(lambda: state(primary) == "ok")
    return primary


@pytest.fixture
def primary(start):
    primary = start()
    return with_replica(primary, start(f"replicaof 127.0.0.1 {primary.port}"))


@pytest.fixture
def far_primary(start):
    """`link` leads from its replica to it. Only for tests that delay it: a stall of this process silences it too."""
    primary = start()
    with closing(Proxy(primary)) as primary.link:
        yield with_replica(primary, start(f"replicaof 127.0.0.1 {primary.link.port}"))


def resume(primary):
    eventually(lambda: state(primary) == "paused")  # or "ok" could be from before the pause
    primary.replica.resume()
    eventually(lambda: state(primary) == "ok")


@pytest.mark.parametrize("kind", [redis.Redis, redis.asyncio.Redis])
@pytest.mark.parametrize("is_transaction", [True, False])
def test_a_write_is_confirmed_or_in_doubt(primary, kind, is_transaction):
    async def work(lock):
        async def write(writer):
            return (await add(writer, "k")) if is_transaction else [await resolved(writer.call("INCR", "k"))]

        assert await write(lock) == [1] and await write(await resolved(lock.fence(lock.redis))) == [2]
        assert primary.replica.client().get("k") == b"2"
        primary.replica.pause()
        with pytest.raises(redis.ConnectionError, match="may or may not have run"):
            await write(lock)
        eventually(lambda: state(primary) == "paused")
        with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
            await write(lock)
        resume(primary)
        assert await write(lock) == [4]

    run(kind(port=primary.port, decode_responses=True), "a", work)


def test_an_unconfirmed_write_keeps_its_connection(primary):
    client = primary.client()
    with Lockfence(client).lock("a", 600) as lock:
        connection = client.client_id()
        primary.replica.pause()
        with pytest.raises(redis.ConnectionError, match=r"UNCONFIRMED.*may or may not have run"):
            lock.call("INCR", "k")
        assert client.get("k") == b"1" and client.client_id() == connection


def test_a_wait_keeps_its_unconfirmed_grant(primary):
    lock = Lockfence(primary.client()).lock("a", 600)
    primary.replica.pause()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(lock.acquire, blocking_timeout=60)
        eventually(lambda: primary.client().info("lockfence")["lockfence_replies_unconfirmed_total"])
        token = info(primary, "a")["token"]
        resume(primary)
        assert waiting.result() and lock.token == token
    lock.release()


def test_a_confirmation_that_joins_the_programs_multi_confirms_nothing(primary):
    class Interrupted(redis.Redis):
        def execute_command(self, *words, **options):
            if "CONFIRM" in words:
                super().execute_command("MULTI")
            return super().execute_command(*words, **options)

    async def work(lock):
        with pytest.raises(redis.ConnectionError, match=r"not answered with OK.*may or may not have run"):
            await add(lock, "k")

    run(Interrupted(port=primary.port, single_connection_client=True), "a", work)


def test_a_receipt_is_no_result(primary):
    client = primary.client()
    with Lockfence(client).lock_all(["a", "b"]) as both:
        assert both.check() and both.fence(client).check()
        with Fence(client.pipeline(), "fence:a", both.locks[0].token).transaction() as tx:
            tx.call("INCR", "k")
        assert tx.results == [1]


def test_holders_and_waiters_outlast_a_pause(primary):
    locks = Lockfence(primary.client())
    with ThreadPoolExecutor(1) as threads:
        with locks.lock("a", 20) as held:
            waiter = Lockfence(primary.client()).lock("a")
            waiting = threads.submit(waiter.acquire)
            eventually(lambda: info(primary, "a")["waiters"])
            primary.replica.pause()
            with pytest.raises(NoQuorum):
                locks.lock("b", 600).acquire(blocking=False)
            assert info(primary, "b")["state"] == "free", "the grant that was not confirmed is released"
            until = held._acquisition.hold.valid_until
            eventually(lambda: primary.client().info("commandstats").get("cmdstat_lock.extend", {}).get("calls", 0) > 3)
            assert info(primary, "a")["waiters"] == 1 and held._acquisition.hold.valid_until == until
            resume(primary)
            eventually(lambda: held._acquisition.hold.valid_until > until)
        assert waiting.result()
    waiter.release()


def test_the_checks_between_renewals_are_not_held(primary):
    admin = primary.client()
    with Lockfence(admin).lock("a", 600):
        held = admin.info("lockfence")["lockfence_replies_held_total"]
        eventually(lambda: admin.info("commandstats").get("cmdstat_fence.check", {}).get("calls", 0) > 1)
        assert admin.info("lockfence")["lockfence_replies_held_total"] == held


@pytest.mark.long
def test_many_locks_stay_renewed(far_primary, monkeypatch):
    """The server answers one renewal for each round trip to its replica."""
    admin = far_primary.client()
    locks = Lockfence(admin)
    admin.config_set("lockfence.replica-wait-ms", 0)  # only so that the test gets its locks sooner
    with ExitStack() as stack:
        held = [stack.enter_context(locks.lock(f"lock:{number}", 600)) for number in range(1500)]
        ends = [lock._acquisition.hold.valid_until for lock in held]
        far_primary.link.delay = 0.001
        admin.config_set("lockfence.replica-wait-ms", 60_000)
        monkeypatch.setattr("lockfence.protocol.hold.EARLIEST_RENEWAL", 0)  # without waiting for a sixth of the TTL
        for lock, end in zip(held, ends, strict=True):
            eventually(lambda lock=lock, end=end: lock._acquisition.hold.valid_until > end)
        assert admin.info("lockfence")["lockfence_replies_held_total"] > 0 and not any(lock.lost for lock in held)
        monkeypatch.undo()
        admin.config_set("lockfence.replica-wait-ms", 0)


@pytest.mark.parametrize("mode", [{"shared": True}, {"limit": 5}, None], ids=["readers", "semaphore", "group"])
def test_with_min_replicas_nobody_asks_together(primary: Server, mode: dict[str, Any] | None) -> None:
    """Each WAIT blocks the renewals' connection for a round trip to the replicas, so a burst would cost other locks."""

    async def main() -> None:
        async with redis.asyncio.Redis(port=relay.port) as client:
            locks = lockfence.asyncio.Lockfence(client, min_replicas=1)
            if mode is None:
                async with locks.lock_all(list("abcde"), 600):
                    pass
            else:
                await release(await line_up(locks, "a", [mode] * 5))

    primary.client().config_set("lockfence.replica-wait-ms", 0)
    with closing(Relay(primary)) as relay:
        asyncio.run(main())
    commands = [request[0] for request in relay.requests if request[0] in (b"LOCK.ACQUIRE", b"WAIT")]
    assert commands[:10] == [b"LOCK.ACQUIRE", b"WAIT"] * 5
    assert all(b"WAITED" in request for request in relay.asks())  # a reader's turn at the head of the line


@pytest.mark.usefixtures("no_checks")  # for this user each is a renewal, which would block the connection too
@pytest.mark.parametrize("kind", ["readers", "semaphore", "group", "non-blocking group"])
def test_a_user_who_may_not_confirm_asks_one_at_a_time(primary: Server, kind: str) -> None:
    """Each reply then blocks the renewals' connection. The first burst finds that out, and must not be sent again."""
    count = 40

    async def burst(locks: lockfence.asyncio.Lockfence) -> None:
        if kind.endswith("group"):
            async with locks.lock_all([f"a{number}" for number in range(count)], 600, blocking=kind == "group"):
                pass
        else:
            await release(await line_up(locks, "a", [{"shared": True} if kind == "readers" else {"limit": 99}] * count))

    async def main() -> None:
        async with redis.asyncio.Redis(port=relay.port, username="worker", password="secret") as client:
            locks = lockfence.asyncio.Lockfence(client)
            await burst(locks)
            owners = [ask[2] for ask in relay.asks()]
            assert any(b"CONFIRM" in request for request in relay.requests) and len(set(owners)) == len(owners)
            relay.requests.clear()
            await burst(locks)
            assert len(relay.asks()) == (count if kind == "non-blocking group" else 0)

    primary.client().execute_command("ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@all", "-fence.check")
    with closing(Relay(primary)) as relay:
        asyncio.run(main())


@pytest.mark.usefixtures("patient")
def test_a_quorums_waiter_leaves_a_queue_server_that_pauses(start):
    servers = [start() for _ in range(3)]
    for server in servers:
        server.client().execute_command("LOCK.ACQUIRE", "a", "holder", 600_000)
    lock = Lockfence([server.client() for server in servers]).lock("a")
    with ThreadPoolExecutor() as threads:
        acquired = threads.submit(lock.acquire, blocking_timeout=30)
        (queue_server,) = eventually(lambda: [server for server in servers if info(server, "a")["waiters"]])
        with_replica(queue_server, start(f"replicaof 127.0.0.1 {queue_server.port}")).replica.kill()
        eventually(lambda: state(queue_server) == "paused")
        for server in servers:
            server.client().execute_command("LOCK.RELEASE", "a", "holder")
        assert acquired.result()
    lock.release()
