"""What a program with threads could rely on in this release: with_threads.py PORT PORT PORT"""

import sys

import pytest
import redis

from lockfence import Fenced, Lockfence

client = redis.Redis(port=int(sys.argv[1]))
lock = Lockfence(client).lock("a")

# An open transaction does not get the token of the next hold.
lock.acquire()
with pytest.raises(Fenced), lock.transaction() as tx:
    tx.call("INCR", "n")
    lock.release()
    lock.acquire()
assert lock.call("INCR", "n") == 1
lock.release()
print("done")
