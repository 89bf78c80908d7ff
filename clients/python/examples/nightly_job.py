"""Start this on several hosts at once: one runs the job, and the others skip it after a minute.

Usage: python nightly_job.py redis://127.0.0.1:7379 JOB

For Sentinel, replace the line that makes `client` with the login in DRIVERS.md.
"""

import sys
import time

import redis

from lockfence import Fenced, Lock, Lockfence, LockHeld, LockLost

WAIT = 60  # outlasts a pause or a failover
HOLD = 300  # outlasts the other hosts' waits
TTL = 360  # outlasts HOLD, so the lock stays even if the release fails


def save(lock: Lock, key: str, result: str) -> None:
    """A write that has failed may have run. This one is safe to repeat, unlike an INCRBY."""
    deadline = time.monotonic() + WAIT
    while True:
        try:
            lock.write(key, result)
        except redis.RedisError as error:
            if isinstance(error, LockLost | Fenced) or time.monotonic() > deadline:
                raise
            print(f"not saved yet: {error}", file=sys.stderr)
            time.sleep(1)
        else:
            return


url, job = sys.argv[1:]
client = redis.Redis.from_url(url, socket_timeout=5)
locks = Lockfence(client)
key = "{report}:" + job
try:
    with locks.lock("lock:" + key, blocking_timeout=WAIT, timeout=TTL, hold_at_least=HOLD) as lock:
        print("running the job", flush=True)
        time.sleep(2)  # your work
        save(lock, key, "done")
except LockHeld as error:
    print(f"skipped: {error}")
