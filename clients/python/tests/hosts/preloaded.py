"""A process that uses a lock, forks, and only then lets gevent patch it."""

import os
import sys

import redis

from lockfence import Lockfence

locks, name = Lockfence(redis.Redis(port=int(os.environ["PORT"]))), sys.argv[1]
with locks.lock(name):
    pass
if os.fork():
    os.wait()
    sys.exit()

import gevent.monkey  # noqa: E402

gevent.monkey.patch_all()
with locks.lock(name) as lock:
    detached = lock.detach()
with locks.resume(detached):
    print("resumed")
with gevent.Timeout(20), locks.lock(name):
    try:
        locks.lock(name).acquire()
    except redis.exceptions.LockError:
        print("not reentrant")

lock = locks.lock(f"{name}:reused")
assert lock.acquire()
gevent.spawn(lock.check).get()
lock.redis.execute_command("LOCK.BREAK", lock.name)
print("acquired again" if not lock.owned() and lock.acquire(blocking=False) else "refused")
