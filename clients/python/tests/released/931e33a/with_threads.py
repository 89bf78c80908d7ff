"""What a program with threads could rely on in this release: with_threads.py PORT PORT PORT"""

import sys
import time

import fakeredis
import redis
from pytest import raises

from lockfence import Fence, Fenced, Lockfence
from lockfence.testing import FakeLockfence


class Traced(redis.Redis):
    seen = []

    def execute_command(self, *words, **options):
        self.seen.append(words)
        return super().execute_command(*words, **options)


port, replica_port = map(int, sys.argv[1:3])
client, replica = Traced(port=port), redis.Redis(port=replica_port)
client.config_set("repl-diskless-sync-delay", 0)
replica.replicaof("127.0.0.1", port)
for _ in range(600):
    if client.wait(1, 100) == 1:
        break
    time.sleep(0.1)

# A write is a command of the client, so its subclass and its WAIT cover it.
with Lockfence(client).lock("a") as lock:
    assert lock.write("k", 1) == b"OK" and client.wait(1, 60_000) == 1 and replica.get("k") == b"1"
    with lock.transaction() as tx:
        tx.call("INCR", "k")
    assert tx.results == [2]
    commands = [words[0] for words in client.seen]
    assert "FENCE.WRITE" in commands and any(command.startswith("EVAL") for command in commands)

    # On a pipeline, it waits for `execute`.
    pipeline = client.pipeline(transaction=False)
    Fence(pipeline, lock.fence(client).name, lock.token).write("k", "piped")
    assert client.get("k") == b"2"
    pipeline.execute()
    assert client.get("k") == b"piped"

# The stand-in keeps its fences in the client's database, and refuses what a server refuses.
data = fakeredis.FakeRedis()
stand_in = FakeLockfence(data)
with stand_in.lock("report") as first:
    old = first.fence(data)
with stand_in.lock("report") as second:
    fence = second.fence(data)
    assert data.exists("fence:report") and Fence(data, fence.name, second.token).call("INCR", "n") == 1
    with raises(Fenced):
        old.write("n", "late")
    with raises(redis.ResponseError):
        second.call("BLPOP", "list", 0)
print("done")
