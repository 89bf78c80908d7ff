"""Import paths, and how the classes are related."""

import importlib

import lockfence
import lockfence.asyncio
import lockfence.sql
import lockfence.threads

assert lockfence.locks.new_owner() and lockfence.servers.Servers and lockfence.deprecated.finish

for module, names in {
    "lockfence": "Fence Fenced Fences Lock LockGroup LockHeld LockInfo LockLost Lockfence NoQuorum Transaction sql",
    "lockfence.asyncio": "AsyncFence AsyncFences Client Fence Lock LockGroup LockHeld LockLost Lockfence",
    "lockfence.threads": "Fence Lock LockGroup LockHeld LockLost Lockfence in_background",
    "lockfence.fence": "Fence Fenced Fences LockHeld LockLost NoQuorum Writer",
    "lockfence.locks": "Answers BaseLock BaseLockfence Fence LockLost NoQuorum OnLost finish is_final new_owner",
    "lockfence.servers": "KEEPALIVE SILENCE Answers Servers is_final own_client own_settings",
    "lockfence.sql": "advance create_table",
}.items():
    imported = {}
    exec(f"from {module} import *", imported)
    assert set(names.split()) <= imported.keys(), module

for module, names in {
    "errors": "Fenced LockHeld LockLost LostAndFenced NoQuorum",
    "options": "DEFAULT_TIMEOUT Duration LockOptions OnLost new_owner",
    "transaction": "Transaction",
    "protocol.info": "LockInfo",
    "transport.clients": "AsyncClient BlockingClient Name Value",
    "deprecated": "SILENCE Answers AskedServers finish in_background is_final own_client own_settings",
    "lock": "BaseLock",
}.items():
    for name in names.split():
        getattr(importlib.import_module(f"lockfence.{module}"), name)

for module in (lockfence.threads, lockfence.asyncio):
    assert issubclass(module.Lock, lockfence.fence.Writer) and issubclass(module.LockGroup, lockfence.fence.Writer)
assert issubclass(lockfence.asyncio.AsyncFence, lockfence.Fence)
assert issubclass(lockfence.asyncio.AsyncFences, lockfence.Fences)
assert issubclass(lockfence.errors.LostAndFenced, lockfence.LockLost)
assert issubclass(lockfence.errors.LostAndFenced, lockfence.Fenced)
print("done")
