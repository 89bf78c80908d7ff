"""A stand-in for tests of programs that use locks. It needs no server.

It has the real locks, groups and fences. Only the module is replaced: by `table` for locks and tokens, by `router` for
the connections, and by `store` for fenced writes.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakValueDictionary

from redis.client import Redis  # tests often patch `redis.Redis`

from .. import asyncio, threads
from ..backend import Backend
from ..protocol.hold import BROKEN
from ..state import LockState
from ..store import Store
from ..transport.aio import AsyncDrivers
from ..transport.blocking import BlockingDrivers
from ..transport.clients import is_for_asyncio
from ..transport.link import Reactor
from ..transport.router import Router
from ..transport.servers import Servers
from .router import TableRouter
from .store import TableStore
from .table import Table

__all__ = ["AsyncFakeLockfence", "FakeLockfence"]


class FakeLockfence(threads.Lockfence):
    """A `Lockfence` whose locks live in this object. Fenced writes go to `client`, such as one of fakeredis.

    With a client for asyncio, the result is an `AsyncFakeLockfence`.
    """

    _backend: _TableBackend

    def __new__(cls, client: object = None, **defaults: Any) -> Any:
        return AsyncFakeLockfence(client, **defaults) if is_for_asyncio(client) else super().__new__(cls)

    def __init__(self, client: Any = None, **defaults: Any) -> None:
        super().__init__(client, **defaults)

    def lock(self, *arguments: Any, **options: Any) -> threads.Lock:
        lock = super().lock(*arguments, **options)
        self._backend.states[id(lock._state)] = lock._state
        return lock

    def break_lock(self, name: str) -> None:
        """Its holders lose the lock. `lost` says so at once; `on_lost` is called within a second."""
        self._backend.break_lock(name)

    def _backend_for(self, redis: object) -> Backend:
        return _TableBackend(redis, is_async=False)


class AsyncFakeLockfence(asyncio.Lockfence):
    """The same for asyncio."""

    _backend: _TableBackend

    def __init__(self, client: Any = None, **defaults: Any) -> None:
        super().__init__(client, **defaults)

    def lock(self, *arguments: Any, **options: Any) -> asyncio.Lock:
        lock = super().lock(*arguments, **options)
        self._backend.states[id(lock._state)] = lock._state
        return lock

    def break_lock(self, name: str) -> None:
        """As in `FakeLockfence`. There is nothing to await."""
        self._backend.break_lock(name)

    def _backend_for(self, redis: object) -> Backend:
        return _TableBackend(redis, is_async=True)


class _TableBackend(Backend):
    def __init__(self, client: object, is_async: bool) -> None:
        if isinstance(client, list | tuple):
            raise TypeError("the stand-in takes one client, for the data: it has no quorum")
        # It encodes names, and never connects. The address tells these locks from those of another instance.
        servers = Servers([Redis(host=f"stand-in-{id(self)}.invalid")], is_async=False)
        self._table = Table(lambda name: self.drivers.current().locally_waiting(name))
        self.drivers = (AsyncDrivers if is_async else BlockingDrivers)(servers, self._new_router)
        self.states: WeakValueDictionary[int, LockState] = WeakValueDictionary()
        self.client, self.store = client, self.store_of(client)

    def store_of(self, redis: object) -> Store:
        return TableStore(self._table, self.drivers, redis)

    def break_lock(self, name: str) -> None:
        key = self.drivers.servers.clients[0].encode(name)
        owners = self._table.break_lock(key)
        for reference in self.states.valuerefs():
            if (state := reference()) and state.renewal and state.renewal.hold.owner in owners:
                state.renewal.hold.lose(BROKEN)

    def _new_router(self, servers: Servers, reactor: Reactor, background: Router | None) -> Router:
        return TableRouter(self._table, servers, reactor, background)
