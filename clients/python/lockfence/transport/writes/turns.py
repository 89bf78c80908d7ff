"""Fenced writes wait for each other: for room in the user's pool, and with asyncio to keep their order."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Hashable, MutableMapping
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from .. import clock, host
from ..local_queue import LocalQueues

MOST_WRITES = 100
"""Each takes a connection, and a pool may have no limit."""
POOL_ATTRIBUTE = "_lockfence_turns"


class Turns:
    """Of the writes through one pool, in one process or event loop. Half of the pool stays free for the program."""

    def __init__(self, pool_size: int, is_async: bool) -> None:
        self.room = LocalQueues(max(min(pool_size // 2, MOST_WRITES), 1))  # in a cluster, by node
        self.order = LocalQueues(1)  # by lock and key
        self.answered = 0.0  # when a write last got a reply
        self._is_async = is_async

    async def wait(self, queues: LocalQueues, waiter: object, key: Hashable, patience: float) -> bool:
        """False if no write got a reply for `patience` seconds. In any case, the waiter must leave afterwards."""
        joined = clock.now()
        while not queues.enter(waiter, key):
            left = max(joined, self.answered) + patience - clock.now()
            if left <= 0:
                return False
            if self._is_async:
                await _suspend(queues, waiter, key, left)
            else:
                _block(queues, waiter, key, left)
        return True


async def _suspend(queues: LocalQueues, waiter: object, key: Hashable, seconds: float) -> None:
    inside = asyncio.Event()
    if not queues.enter(waiter, key, inside.set):
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await inside.wait()


def _block(queues: LocalQueues, waiter: object, key: Hashable, seconds: float) -> None:
    inside = host.Flag()
    if not queues.enter(waiter, key, inside.set):
        inside.wait(seconds)


def turns_of(pool: Any, pool_size: int, is_async: bool) -> Turns:
    """They are kept in the pool, so that all locks and fences of its clients share them."""
    by_user: MutableMapping[Any, Turns] | None = pool.__dict__.get(POOL_ATTRIBUTE)
    if by_user is None:
        by_user = pool.__dict__.setdefault(POOL_ATTRIBUTE, WeakKeyDictionary() if is_async else {})
    user = asyncio.get_running_loop() if is_async else os.getpid()
    return by_user.get(user) or by_user.setdefault(user, Turns(pool_size, is_async))
