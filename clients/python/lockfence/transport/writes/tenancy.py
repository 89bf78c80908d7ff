"""A pool for asyncio serves one event loop at a time, but a program may write from one loop after the other.

On a connection of another loop or process, a write would run, and then fail to read its reply.
"""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from contextlib import suppress
from typing import Any

from .. import private
from ..clients import is_cluster
from ..locks.aio import AsyncReactor

POOL_ATTRIBUTE = "_lockfence_tenancy"
LOCKS = ("_lock", "_condition", "_single_conn_lock", "_initialize_lock")
"""Of clients and pools. Each driver has some of them, and each stays with the first event loop that waits for it."""
CONSEQUENCE = "fenced writes may fail in a second event loop"


class Tenancy:
    """Of one pool, or of the client of a cluster."""

    def __init__(self, pool: object) -> None:
        self._pool = weakref.ref(pool)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = os.getpid()
        self._mutex = threading.Lock()

    def claim(self, redis: object) -> bool:
        """Makes the pool fit for the running loop. False if a loop on another thread uses it."""
        loop = asyncio.get_running_loop()
        if loop is self._loop:
            return True
        with self._mutex:
            pool = self._pool()
            foreign = {
                each: its for each in _connections(pool, only_idle=False) if (its := _loop_of(each)) not in (None, loop)
            }
            if self._pid == os.getpid() and any(each and each.is_running() for each in {self._loop, *foreign.values()}):
                return False
            for connection in foreign:
                _abandon(connection)
            for owner in (pool, redis, getattr(redis, "nodes_manager", None)):
                _replace_foreign_locks(owner, loop)
            self._loop, self._pid = loop, os.getpid()
        AsyncReactor.current().tenants.add(self)
        return True

    def leave(self) -> None:
        """The running loop ends, so its connections are of no more use to the program either."""
        with self._mutex:
            if self._loop is asyncio.get_running_loop() and (pool := self._pool()) is not None:
                for connection in _connections(pool, only_idle=True):
                    if _loop_of(connection) is self._loop:
                        _abandon(connection)
                self._loop = None


def tenancy_of(pool: Any) -> Tenancy:
    tenancy: Tenancy = pool.__dict__.get(POOL_ATTRIBUTE) or pool.__dict__.setdefault(POOL_ATTRIBUTE, Tenancy(pool))
    return tenancy


def _connections(pool: Any, only_idle: bool) -> list[Any]:
    if is_cluster(pool) and not private.is_mock(pool):
        owners = [*pool.get_nodes(), *pool.nodes_manager.startup_nodes.values()]
        names = ["_free" if only_idle else "_connections"]
    else:
        owners = [pool]
        names = ["_available_connections"] if only_idle else ["_available_connections", "_in_use_connections"]
    lists = [list(private.attribute(owner, name, (), CONSEQUENCE)) for owner in owners for name in names]
    return [connection for connections in lists for connection in connections]


def _loop_of(connection: object) -> Any:
    writer = private.attribute(connection, "_writer", None, CONSEQUENCE)
    return writer and private.attribute(writer, "_loop", None, CONSEQUENCE)


def _abandon(connection: Any) -> None:
    """The driver will open it anew."""
    loop, writer = _loop_of(connection), connection._writer
    connection._reader = connection._writer = None
    with suppress(RuntimeError):  # the loop is closed, and the socket closes when it is freed
        if loop.is_closed() or loop is asyncio.get_running_loop():
            writer.close()
        else:
            loop.call_soon_threadsafe(writer.close)  # a forked child must not change the selector of its parent's loop


def _replace_foreign_locks(owner: object, loop: asyncio.AbstractEventLoop) -> None:
    for name in LOCKS:
        lock = getattr(owner, name, None)
        if isinstance(lock, asyncio.Lock | asyncio.Condition):
            parts = (lock, getattr(lock, "_lock", None))  # a condition has a lock inside
            if any(getattr(part, "_loop", None) not in (None, loop) for part in parts):
                setattr(owner, name, type(lock)())
