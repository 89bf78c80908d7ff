"""What the locks of one `Lockfence` share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .observer import Observer
from .store import ClientStore, DataServer, Store, store_of
from .transport.locks.aio import AsyncDrivers
from .transport.locks.blocking import BlockingDrivers
from .transport.locks.quorum import Servers


class Backend:
    """One client, or several of independent servers."""

    observer: Observer | None = None

    def __init__(self, clients: Any, is_async: bool) -> None:
        clients = list(clients) if isinstance(clients, Sequence) else [clients]
        self.drivers = (AsyncDrivers if is_async else BlockingDrivers)(Servers(clients, is_async))
        self.client = clients[0] if len(clients) == 1 else None
        self.store: Store | None = ClientStore(self.client, DataServer(self.drivers)) if len(clients) == 1 else None

    def store_of(self, redis: object) -> Store:
        """For a fence."""
        return self.store if self.store and redis is self.client else store_of(redis)
