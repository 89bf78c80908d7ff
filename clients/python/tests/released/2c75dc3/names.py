"""Import paths, and how the classes are related."""

import redis
import redis.asyncio
from redis.exceptions import LockError, LockNotOwnedError

import lockfence
import lockfence.asyncio
import lockfence.fence
import lockfence.threads
from lockfence import Fence, Fenced, LockHeld, LockLost, NoQuorum
from lockfence.locks import BaseLock, BaseLockfence, OnLost, new_owner
from lockfence.servers import Servers

assert {"Fence", "Fenced", "Lock", "LockHeld", "LockLost", "Lockfence", "NoQuorum"} <= set(lockfence.__all__)
for module, names in {
    lockfence.fence: ["Fence", "Fenced", "LockHeld", "LockLost", "NoQuorum"],
    lockfence.threads: ["Fence", "Lock", "LockHeld", "LockLost", "Lockfence"],
    lockfence.asyncio: ["Fence", "LockHeld", "LockLost"],
}.items():
    for name in names:
        assert getattr(module, name) is getattr(lockfence, name), name

for module in (lockfence.threads, lockfence.asyncio):
    assert issubclass(module.Lock, BaseLock) and issubclass(module.Lock, Fence)
    assert issubclass(module.Lockfence, BaseLockfence)
assert isinstance(redis.asyncio.Redis(), lockfence.asyncio.Client)
assert OnLost and Servers and new_owner() != new_owner()

assert issubclass(LockHeld, LockError)
assert issubclass(LockLost, LockNotOwnedError) and issubclass(Fenced, LockNotOwnedError)
assert issubclass(NoQuorum, LockError) and issubclass(NoQuorum, redis.ConnectionError)
for kind in (Fenced, LockHeld, LockLost, NoQuorum):
    error = kind("why", "name")
    assert (error.message, error.lock_name) == ("why", "name")
print("done")
