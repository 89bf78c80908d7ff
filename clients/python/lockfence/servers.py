"""What the locks of one `Lockfence` share."""

from __future__ import annotations

from collections.abc import Sequence
from types import UnionType
from typing import Any, get_args

from .deprecated import SILENCE, Answers, AskedServers, is_final, own_client, own_settings
from .transport.aio import AsyncDrivers
from .transport.blocking import BlockingDrivers
from .transport.clients import KEEPALIVE, is_for_asyncio

__all__ = ["KEEPALIVE", "SILENCE", "Answers", "Servers", "is_final", "own_client", "own_settings"]


class Servers(AskedServers):
    """One client, or several of independent servers. `kind` is a class of clients, for threads or for asyncio."""

    def __init__(self, clients: Any, kind: type | UnionType) -> None:
        clients = list(clients) if isinstance(clients, Sequence) else [clients]
        super().__init__(clients)
        is_async = any(map(is_for_asyncio, get_args(kind) or [kind]))
        self.drivers = AsyncDrivers(clients) if is_async else BlockingDrivers(clients)
        self.client = clients[0] if len(clients) == 1 else None

    def __len__(self) -> int:
        return len(self.drivers.servers)

    async def close(self) -> None:
        await self.drivers.current().close()
        await super().close()
