"""What the user docs of 2.0.0 show, with threads and with asyncio: program.py PORT PORT PORT"""

import asyncio
import sqlite3
import sys
import threading
from datetime import timedelta

import fakeredis
import redis
import redis.asyncio
from pytest import raises
from redis.exceptions import LockError, LockNotOwnedError

import lockfence.asyncio
import lockfence.sql
from lockfence import Fence, Fenced, LockEvent, Lockfence, LockHeld, LockLost, NoQuorum, PartlyApplied
from lockfence.testing import AsyncFakeLockfence, FakeLockfence

PORTS = [int(port) for port in sys.argv[1:]]
client = redis.Redis(host="127.0.0.1", port=PORTS[0])
events: list[LockEvent] = []
locks = Lockfence(client, holder="worker-1", min_replicas=0, observer=events.append)
database = sqlite3.connect(":memory:")
lockfence.sql.create_table(database)

# One holder, its writes, and its events.
with locks.lock("lock:a", timeout=timedelta(seconds=300), blocking_timeout=10) as first:
    assert first.write("a", 1, ex=600) == b"OK" and first.call("INCRBY", "a", 2) == 3 and client.ttl("a") > 0
    assert first.check() and first.owned() and first.locked() and first.lost is None
    assert (first.name, locks.info("lock:a").holder, locks.info("lock:a").holders) == ("lock:a", "worker-1", 1)
    assert locks.lock("lock:a").acquire(blocking_timeout=0) is False
assert [(event.phase, event.outcome) for event in events] == [("wait", "granted"), ("wait", "held"), ("hold", "released")]
assert all(event.names == ("lock:a",) and event.duration >= 0 and event.error is None for event in events)
assert locks.info("lock:a") is None

lock = locks.lock("lock:a", timeout=300, renew=False, holder="other", min_replicas=0)
assert lock.acquire() and lock.token > first.token and locks.info("lock:a").holder == "other"
assert lock.extend() and lock.extend(600) and locks.info("lock:a").ttl > 600
assert lock.extend(200, replace_ttl=True) and locks.info("lock:a").ttl <= 200
with raises(LockError):
    lock.acquire()
with raises(Fenced):
    first.write("a", "late")
lock.release()

# An object that is acquired again is only a mutex, but `with` gives one that can write.
with lock as held:
    assert held.write("reused", held.token) == b"OK"
    with raises(RuntimeError):
        lock.write("reused", 0)

# Kinds of locks.
with raises(ValueError):
    locks.lock("lock:r", renew=False)
with locks.lock("lock:r", shared=True), locks.lock("lock:r", shared=True, blocking=False):
    assert not locks.lock("lock:r").acquire(blocking=False)
with locks.lock("lock:s", limit=2), locks.lock("lock:s", limit=2):
    assert locks.info("lock:s").holders == 2 and not locks.lock("lock:s", limit=2, blocking=False).acquire()
with locks.lock("lock:nightly", timeout=600, hold_at_least=600):
    pass
with raises(LockHeld), locks.lock("lock:nightly", blocking=False):
    pass
with locks.lock("lock:export", timeout=600) as lock:
    detached = lock.detach()
with locks.resume(detached) as resumed:
    assert isinstance(detached, str) and resumed.token == lock.token
    with raises(LockLost):
        locks.resume(detached)
with locks.lock_all(["lock:b", "lock:a"]) as both:
    with both.transaction() as tx:
        tx.call("DECRBY", "a", 30)
        tx.call("INCRBY", "b", 30)
    assert tx.results == [-27, 30] and [each.name for each in both.locks] == ["lock:a", "lock:b"]
    assert both.call("GET", "b") == b"30" and both.extend() and both.owned() and both.fence(client).check()
    with raises(PartlyApplied) as partly, both.transaction() as tx:
        tx.call("SET", "text", "x")
        tx.call("INCR", "text")
    assert partly.value.command == 2 and isinstance(partly.value, redis.ResponseError)

# Loss and failure.
told = threading.Event()
with raises(LockLost), locks.lock("lock:hangs", max_hold=0.05, on_lost=lambda reason: told.set()) as lock:
    assert told.wait(60) and lock.lost
client.set("data", 1)
with raises(NoQuorum) as failed:
    locks.lock("data").acquire()
assert isinstance(failed.value, redis.ConnectionError) and not isinstance(failed.value, LockError)
assert events[-1].outcome == "failed" and events[-1].error is failed.value
assert issubclass(LockLost, LockNotOwnedError) and issubclass(Fenced, LockNotOwnedError) and issubclass(LockHeld, LockError)

# Fences, on a quorum.
quorum = Lockfence([redis.Redis(host="127.0.0.1", port=port) for port in PORTS])
with quorum.lock("lock:stock") as earlier:
    stale = earlier.fence(client)
with quorum.lock("lock:stock") as lock, database:
    lock.fence_sql(database)
    fence = lock.fence(client, expiry=3600)
    with fence.transaction() as tx:
        tx.call("SET", "stock", 4)
    assert isinstance(fence, Fence) and fence.check() and client.ttl("fence:lock:stock") > 0
    assert fence.write("stock", int(fence.call("GET", "stock")) + 1) == b"OK" and client.get("stock") == b"5"
with raises(Fenced):
    stale.write("stock", 0)
with raises(Fenced), database:
    lockfence.sql.advance(database, earlier.name, earlier.token)
quorum.close()
locks.close()

fake = FakeLockfence(fakeredis.FakeRedis())
with raises(Fenced), fake.lock("lock:report") as lock:
    fake.break_lock("lock:report")
    lock.write("report:text", "late")


async def main() -> None:
    async with redis.asyncio.Redis(host="127.0.0.1", port=PORTS[0], decode_responses=True) as data:
        locks = lockfence.asyncio.Lockfence(data, holder="worker-2", observer=events.append)
        async with locks.lock("lock:c", timeout=300, blocking_timeout=10) as lock:
            assert await lock.write("c", 1, ex=600) == "OK" and await lock.call("INCR", "c") == 2
            assert await lock.check() and await lock.owned() and await lock.locked() and await lock.extend(10)
            assert (await locks.info("lock:c")).holder == "worker-2"
            assert await (await lock.fence(data, expiry=3600)).call("GET", "c") == "2"
            with database:
                await lock.fence_sql(database)
            detached = await lock.detach()
        async with await locks.resume(detached) as resumed:
            assert resumed.token == lock.token and not await locks.lock("lock:c").acquire(blocking=False)
        assert [event.outcome for event in events[-5:]] == ["granted", "detached", "granted", "held", "released"]
        lock = locks.lock("lock:c", shared=True)
        assert await lock.acquire() and lock.lost is None
        await lock.release()
        async with locks.lock_all(["lock:c", "lock:d"]) as both, both.transaction() as tx:
            tx.call("INCR", "c")
        assert tx.results == [3]
        with raises(LockLost):
            async with locks.lock("lock:c"):
                await data.execute_command("LOCK.BREAK", "lock:c")
                await asyncio.sleep(60)
                sys.exit("the block was not cancelled")
        await locks.aclose()
    for fake in (AsyncFakeLockfence(), FakeLockfence(fakeredis.FakeAsyncRedis())):
        async with fake.lock("lock:report"):
            assert not await fake.lock("lock:report").acquire(blocking=False)


asyncio.run(main())
database.close()
print("done")
