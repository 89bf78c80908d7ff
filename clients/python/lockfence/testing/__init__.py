"""In-memory fakes for testing code that uses locks, without a server.

The fakes use the real lock, group and fence classes, and replace only the server: `table` keeps the locks and tokens,
`router` replaces the connections, and `store` runs fenced writes.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakValueDictionary

from redis.client import Redis  # tests often patch `redis.Redis`

from .. import asyncio, threads
from ..acquisition import Acquisition
from ..backend import Backend
from ..factory import BaseLockfence
from ..lock import BaseLock
from ..protocol.hold import LEASE_GONE
from ..store import FAKE_STORES, Store
from ..transport.clients import is_for_asyncio
from ..transport.locks.aio import AsyncDrivers
from ..transport.locks.blocking import BlockingDrivers
from ..transport.locks.link import Reactor
from ..transport.locks.quorum import Servers
from ..transport.locks.router import Router
from ..use import Use
from .router import TableRouter
from .store import TableStore
from .table import Table

__all__ = ["AsyncFakeLockfence", "FakeLockfence"]


_by_database: WeakValueDictionary[object, _TableBackend] = WeakValueDictionary()  # the latest fake of each


class _TableLock(BaseLock):
    _backend: _TableBackend

    async def _claim(self, use: Use) -> Acquisition:
        acquisition = await super()._claim(use)
        self._backend.acquisitions[id(acquisition)] = acquisition
        await self._backend.store.refuse_data_at(self.name)
        return acquisition


class _Lock(_TableLock, threads.Lock):
    pass


class _AsyncLock(_TableLock, asyncio.Lock):
    pass


class _Fake(BaseLockfence[Any, Any]):
    _backend: _TableBackend

    def __init__(self, client: Any = None, **defaults: Any) -> None:
        super().__init__(client, **defaults)

    def break_lock(self, name: str) -> None:
        """Take a lock away from its holders, to simulate a lost lock. Do not await this, even with asyncio.

        Each holder's `lost` is set immediately, and its `on_lost` callback is called within a second.
        """
        self._backend.break_lock(name)

    def _backend_for(self, redis: object) -> Backend:
        return _TableBackend(redis, self._is_async)


class FakeLockfence(threads.Lockfence, _Fake):
    """An in-memory `Lockfence` for tests. Each instance has its own set of locks.

    Fenced commands go to `client`, such as a `fakeredis.FakeRedis()`, which you can omit if you only need locks.
    Passing an asyncio client returns an `AsyncFakeLockfence`.
    """

    _Lock = _Lock

    def __new__(cls, client: object = None, **defaults: Any) -> Any:
        return AsyncFakeLockfence(client, **defaults) if is_for_asyncio(client) else super().__new__(cls)


class AsyncFakeLockfence(asyncio.Lockfence, _Fake):
    """An in-memory `lockfence.asyncio.Lockfence` for tests. It takes the same arguments as `FakeLockfence`."""

    _Lock = _AsyncLock


class _TableBackend(Backend):
    store: TableStore

    def __init__(self, client: object, is_async: bool) -> None:
        if isinstance(client, list | tuple):
            raise TypeError("the fake takes one client, for the data: it has no quorum")
        # It encodes names, and never connects. The address tells these locks from those of another instance.
        servers = Servers([Redis(host=f"fake-{id(self)}.invalid")], is_async=False)
        self._table = Table(lambda name: self.drivers.current().locally_waiting(name))
        self.drivers = (AsyncDrivers if is_async else BlockingDrivers)(servers, self._new_router)
        self.acquisitions: WeakValueDictionary[int, Acquisition] = WeakValueDictionary()
        self.client = client
        self.store = self.store_of(client)
        _by_database[_database_of(client)] = self

    def store_of(self, redis: object) -> TableStore:
        has_locks = redis is self.client or _database_of(redis) == _database_of(self.client)
        return TableStore(self._table, self.drivers, redis, has_locks)

    def break_lock(self, name: str) -> None:
        owners = self._table.break_lock(self.drivers.servers.clients[0].encode(name))
        for reference in self.acquisitions.valuerefs():
            if (acquisition := reference()) and acquisition.hold and acquisition.hold.owner in owners:
                acquisition.hold.lose(LEASE_GONE)

    def _new_router(self, servers: Servers, reactor: Reactor, background: Router | None) -> Router:
        return TableRouter(self._table, servers, reactor, background)


def _database_of(client: object) -> object:
    settings = getattr(getattr(client, "connection_pool", None), "connection_kwargs", None)
    if not isinstance(settings, dict):
        return id(client)
    return settings.get("server") or (settings.get("host"), settings.get("port")), settings.get("db", 0)


def _store_of_mock(client: object) -> Store:
    """For a `Fence` that a test makes from a name and a token."""
    backend = _by_database.get(_database_of(client)) or _TableBackend(client, is_for_asyncio(client))
    return backend.store_of(client)


FAKE_STORES["fakeredis"] = _store_of_mock
