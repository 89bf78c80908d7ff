"""What a program with threads could rely on in this release: with_threads.py PORT PORT PORT"""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from lockfence import LockEvent, Lockfence, LockLost

events: list[LockEvent] = []
client = redis.Redis(port=int(sys.argv[1]))
locks = Lockfence(client, observer=events.append)

# The observer hears of each wait and each hold.
with pytest.raises(LockLost) as lost, locks.lock_all(["b", "a"]):
    assert not locks.lock("a").acquire(blocking=False)
    client.execute_command("LOCK.BREAK", "b")
assert [(event.phase, event.outcome, event.names, event.error) for event in events] == [
    ("wait", "granted", ("a", "b"), None),
    ("wait", "held", ("a",), None),
    ("hold", "lost", ("a", "b"), lost.value),
]
assert all(event.duration >= 0 for event in events)

# After a failed guard, the same thread can acquire the object again.
lock = locks.lock("c")
with ThreadPoolExecutor(1) as pool:
    for count in (1, 2):
        assert not lock.owned() and lock.acquire(blocking=False)
        assert pool.submit(lock.call, "INCR", "n").result() == count
        client.execute_command("LOCK.BREAK", "c")
print("done")
