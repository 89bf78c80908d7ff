"""What a program with threads could rely on in this release: with_threads.py PORT PORT PORT"""

import os
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import redis

from lockfence import Lockfence
from lockfence.testing import FakeLockfence

client = redis.Redis(port=int(sys.argv[1]), max_connections=2)
lock = Lockfence(client).lock("a")

with lock:
    # Writes wait their turn, and leave room in the pool for the program.
    with ThreadPoolExecutor(10) as threads:
        counts = threads.map(lambda _: lock.call("INCR", "n"), range(30))
        assert client.ping() and sorted(counts) == list(range(1, 31))

    # A forked child writes under its parent's lock.
    warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
    if (child := os.fork()) == 0:
        os._exit(lock.call("INCR", "n") - 31)
    assert os.waitpid(child, 0)[1] == 0

    # A test's patch sees the write.
    with mock.patch.object(client, "execute_command", wraps=client.execute_command) as spy:
        lock.write("n", 0)
    assert spy.call_args.args == ("FENCE.WRITE", "a", lock.token, "n", 0)

# One transaction object serves several holds, and may be opened before its hold.
tx = lock.transaction()
for _ in range(2):
    with lock, tx:
        tx.call("INCR", "n")
with tx:
    tx.call("INCR", "n")
    lock.acquire()
lock.release()
assert tx.results == [3]

# The stand-in accepts a write through a fence on a mock.
data = mock.MagicMock()
with FakeLockfence(data).lock("report") as report:
    report.fence(data).write("k", 1)
assert data.execute_command.call_args.args[1:] == ("k", 1)
print("done")
