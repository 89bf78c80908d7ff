"""Locks with fencing tokens, on Redis or Valkey servers with the lockfence module.

These are for threads; `lockfence.asyncio` has the same for asyncio. The package has three floors, and imports run down:

    this folder   what programs call: locks, groups, fences, transactions, renewal
    transport     connections, Sentinel and cluster, waiting; a driver for threads and one for asyncio
    protocol      what to send, and when a lock is held or lost
"""

from . import sql
from .errors import Fenced, LockHeld, LockLost, NoQuorum
from .fence import Fence, Fences
from .protocol.info import LockInfo
from .threads import Lock, Lockfence, LockGroup
from .transaction import Transaction

__all__ = [
    "Fence",
    "Fenced",
    "Fences",
    "Lock",
    "LockGroup",
    "LockHeld",
    "LockInfo",
    "LockLost",
    "Lockfence",
    "NoQuorum",
    "Transaction",
    "sql",
]
