"""Functions beside the classes, a subclass for redis-py, and methods that are wrapped to trace them."""

import sys
from unittest.mock import patch

import redis
import redis.asyncio

import lockfence.asyncio
from lockfence.locks import Fence, LockLost, NoQuorum, finish
from lockfence.servers import Servers, is_final, own_client, own_settings
from lockfence.threads import Lock, Lockfence, in_background

client = redis.Redis(port=int(sys.argv[1]))

assert (Fence, LockLost, NoQuorum) == (lockfence.Fence, lockfence.LockLost, lockfence.NoQuorum)
assert is_final(redis.AuthenticationError()) and is_final(redis.ResponseError("WRONGTYPE key"))
assert not is_final(redis.ConnectionError()) and not is_final(redis.ResponseError("BUSY script"))
assert own_settings({"db": 2}, redis.asyncio.SSLConnection)["db"] == 2

with patch.object(Lock, "acquire", autospec=True, side_effect=Lock.acquire) as traced:
    with Lockfence(client).lock("a") as lock:
        lock.check()
    assert traced.call_count == 1


class OwnLock(Lock):
    def __init__(self, client, name, timeout, **ignored):
        super().__init__(Servers(client, redis.Redis), name, timeout, blocking=True, wait=None, on_lost=print)


with client.lock("a", timeout=30, lock_class=OwnLock) as lock:
    lock.check()


@in_background
async def main():
    own = own_client(client)
    locks, kind = lockfence.asyncio.Lockfence(own), lockfence.asyncio.Lock
    with patch.object(kind, "acquire", autospec=True, side_effect=kind.acquire) as traced:
        async with locks.lock("a") as lock:
            await lock.check()
        assert traced.call_count == 1
    await finish(locks.aclose)
    await own.aclose()
    return "done"


print(main())
