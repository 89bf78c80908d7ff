"""Every argument and attribute of the locks for threads: with_threads.py PORT PORT PORT"""

import asyncio
import gc
import math
import queue
import sys
import threading
import time

import redis
from pytest import raises
from redis.exceptions import LockError

from lockfence import Fence, Fenced, Lock, Lockfence, LockHeld, LockLost, NoQuorum

clients = [redis.Redis(port=int(port)) for port in sys.argv[1:]]
client, data = clients[:2]
locks = Lockfence(redis=client)

with locks.lock(name="a", timeout=20, blocking=True, blocking_timeout=10, on_lost=print) as lock:
    assert isinstance(lock, Lock) and lock.redis is client and lock.lost is None
    assert (lock.name, lock.timeout, lock.blocking, lock.blocking_timeout) == ("a", 20, True, 10)
    assert lock.write(key="k", value=1, ex=60, nx=True, xx=False, px=None) == b"OK"
    assert lock.write("k", 2, nx=True) is None
    assert lock.write("k", 3, get=True, keepttl=True) == b"1"
    assert lock.call("INCRBY", "k", 2) == 5
    assert lock.check() == lock.token == Fence(client, "a", lock.token).check()
    assert locks.lock("a").acquire(False) is False
    assert locks.lock("a").acquire(blocking=True, blocking_timeout=0.01) is False
    assert locks.lock("a", blocking_timeout=-1).acquire() is False
    with raises(LockHeld), locks.lock("a", None, False):
        pass
    with raises(LockError):
        lock.acquire()
    fence = lock.fence(data)
    assert isinstance(fence, Fence) and (fence.redis, fence.name, fence.token) == (data, "fence:a", lock.token)
    assert fence.write("k", 1) == b"OK" and fence.call("INCR", "k") == 2
    assert lock.fence(redis=data, name="other").check() == lock.token
assert lock.lost is None and lock.write("k", "until the next grant") == b"OK"
with raises(LockError):
    lock.release()

# A token from elsewhere.
assert Fence(redis=data, name="f", token=42).advance() == 42 and Fence(data, "f").token == 0
with raises(Fenced):
    Fence(data, "f", 41).write("k", 1)
pipeline = data.pipeline()
Fence(pipeline, "f", 42).write("k", 1)
assert pipeline.execute() == [b"OK"]

# Attributes can be set, and another thread can release.
lock = locks.lock(b"b", 0, blocking_timeout=math.inf)
assert (lock.timeout, lock.token) == (30, 0) and lock.lost
lock.timeout, lock.note = 60, "mine"
assert lock.acquire() is True
threading.Timer(0.05, lock.release).start()
with locks.lock(b"b") as later:
    assert later.token > lock.token

# A lock for the life of the process needs no variable.
assert Lockfence(client).lock("singleton", 2).acquire()
taken = time.monotonic()
gc.collect()

told = queue.Queue()
with raises(LockLost), locks.lock("c", 30, True, None, told.put) as lock:
    client.execute_command("LOCK.BREAK", "c")
    assert told.get(timeout=60) is lock.lost and lock.lost.lock_name == "c"
    with raises(Fenced):
        lock.check()

with raises(NoQuorum):
    locks.lock("k").acquire()
with raises(TypeError):
    Lockfence([])

locks.close()
with locks.lock("after close"), Lockfence([client]).lock("list of one") as lock:
    lock.write("k", 1)
asyncio.run(locks.aclose())

with Lockfence(tuple(clients)).lock("quorum") as lock:
    assert lock.redis is None and lock.fence(data).write("k", 1) == b"OK"
    with raises(LockError):
        lock.write("k", 1)

time.sleep(max(0, taken + 2.2 - time.monotonic()))
assert not locks.lock("singleton").acquire(blocking=False)
print("done")
