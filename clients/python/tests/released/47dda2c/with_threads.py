"""The documented names and arguments for threads: with_threads.py PORT PORT PORT"""

import queue
import sqlite3
import sys
from datetime import timedelta

import redis
from pytest import raises
from redis.exceptions import LockError

import lockfence.sql
from lockfence import Fence, Fenced, Fences, Lock, Lockfence, LockGroup, LockHeld, LockInfo, LockLost, Transaction

clients = [redis.Redis(port=int(port)) for port in sys.argv[1:]]
client, data = clients[:2]
locks = Lockfence(redis=client, holder="web", min_replicas=0)
minute = timedelta(minutes=1)

with locks.lock("a", minute, True, minute, None, renew=False, hold_at_least=None, holder="job", min_replicas=0) as lock:
    assert lock.timeout == 60 and lock.owned() and lock.locked()
    assert lock.extend() is True and lock.extend(10) and lock.extend(additional_time=minute, replace_ttl=True)
    info = locks.info(name="a")
    assert isinstance(info, LockInfo) and (info.holder, info.token, info.mode) == ("job", lock.token, "exclusive")
    assert (info.limit, info.holders, info.waiters) == (1, 1, 0) and 0 < info.ttl <= 61 and info.held_for >= 0
    with lock.transaction() as tx:
        tx.call("SET", "k", 1)
        tx.call("INCRBY", "k", 2)
    assert isinstance(tx, Transaction) and tx.results == [b"OK", 3]
    with raises(redis.ResponseError, match=r"^WRONGTYPE .*\(command 2 of the transaction; those before it have run\)$"):
        with lock.transaction() as tx:
            tx.call("INCR", "k")
            tx.call("LPUSH", "k", 1)
    fence = lock.fence(redis=data, name=None, expiry=minute)
    assert 0 < data.ttl("fence:a") <= 60 and fence.advance(expiry=120) == lock.token
assert locks.info("a") is None

with Lockfence(client, name="cron").lock("cron", hold_at_least=minute):
    pass
assert locks.info("cron").holder == "cron"
with locks.lock("readers", shared=True), locks.lock("readers", shared=True), locks.lock("pool", limit=2):
    assert locks.info("readers").holders == 2 and locks.info("pool").limit == 2

# Replies have the form that the client's settings give them.
for protocol, fields, score in [(2, ["f", "v"], "1.5"), (3, {"f": "v"}, 1.5)]:
    own = redis.Redis(port=int(sys.argv[1]), protocol=protocol, decode_responses=True, db=protocol)
    with Lockfence(own).lock("a") as lock:
        assert lock.call("HSET", "h", "f", "v") == 1 and lock.call("HGETALL", "h") == fields
        assert lock.call("ZINCRBY", "z", 1.5, "m") == score
        assert lock.call("SADD", "s", "m") == 1 and lock.call("SPOP", "s", 1) == ["m"]
        assert lock.write("k", 1, ex=minute) == "OK" and lock.call("GET", "missing") is None
        with raises(redis.ResponseError, match="^value is not an integer"):
            lock.call("INCRBY", "k", "x")

told = queue.Queue()
with raises(LockLost), locks.lock_all(names=["y", "x"], timeout=30, blocking_timeout=5, on_lost=told.put) as both:
    assert isinstance(both, LockGroup) and both.name == "x, y" and both.redis is client and both.lost is None
    assert all(isinstance(each, Lock) and each.token and each.owned() for each in both.locks)
    assert both.write("k", 1) == b"OK" and both.call("INCR", "k") == 2 and both.check() and both.extend()
    fences = both.fence(redis=data, expiry=None)
    assert isinstance(fences, Fences) and fences.redis is data and fences.write("k", 1) == b"OK"
    assert fences.tokens == {f"fence:{each.name}": each.token for each in both.locks}
    assert Fences(redis=data, tokens=fences.tokens).call("INCR", "k") == 2
    with raises(LockHeld), locks.lock_all(["x"], blocking=False):
        pass
    client.execute_command("LOCK.BREAK", "y")
    assert told.get(timeout=60) is both.lost and not both.owned()

# The members of a group can leave it one by one.
both = locks.lock_all(["x", "y", "z"])
assert both.acquire(blocking=True, blocking_timeout=5) is True
both.locks[0].release()
text = both.locks[1].detach()
both.release()
assert [bool(locks.info(name)) for name in "xyz"] == [False, True, False]
with raises(LockError):
    both.release()
with locks.resume(detached=text.encode(), on_lost=print, renew=False) as lock:
    assert lock.token == both.locks[1].token
    lock.token -= 1
    with raises(Fenced):
        lock.write("k", 1)

connection = sqlite3.connect(":memory:")
lockfence.sql.create_table(connection=connection)
with locks.lock("sql") as lock:
    lock.fence_sql(connection=connection)
    lockfence.sql.advance(connection=connection, name=lock.name, token=lock.token + 1)
    with raises(Fenced):
        lock.fence_sql(connection)
connection.close()


class Traced:
    """Not a client, but enough for a fence."""

    def execute_command(self, *words):
        return data.execute_command(*words)


assert Fence(Traced(), "f", 7).advance() == 7 and Fence(Traced(), "f", 7).write("k", 1) == b"OK"
locks.close()
print("done")
