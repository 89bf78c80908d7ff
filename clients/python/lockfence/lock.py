"""The attributes of a lock and of a group. `lockfence.threads` and `lockfence.asyncio` add the methods."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Generic, TypeVar

from .backend import Backend
from .errors import LockLost
from .fence import Fence, Writer
from .holder import Holder
from .names import warn_if_odd
from .options import Duration, OnLost, Options, seconds
from .protocol.script import Check
from .state import LockState
from .store import Commands


class BaseLock(Fence):
    _check = Check.LOCK

    def __init__(
        self,
        servers: Backend,
        name: str,
        timeout: Duration,
        blocking: bool,
        wait: Duration | None,
        on_lost: OnLost | None,
        options: Options | None = None,
    ) -> None:
        if not (type(name) is str and name.isprintable() and name == name.strip()):
            warn_if_odd(name)
        self.redis, self.blocking, self.blocking_timeout, self._on_lost = servers.client, blocking, wait, on_lost
        self._known_store = (servers.client, servers.store)
        self._state = LockState(servers, name, seconds("timeout", timeout), options or Options())
        self._holder = Holder((self._state,))

    @property
    def lost(self) -> LockLost | None:
        """Why the lock is no longer yours; None while it is."""
        return self._state.lost

    @property
    def name(self) -> str:
        return self._state.name

    @name.setter
    def name(self, name: str) -> None:
        self._state.name = name

    @property
    def token(self) -> int:
        """The fencing token of the latest grant."""
        return self._state.token

    @token.setter
    def token(self, token: int) -> None:
        self._state.token = token

    @property
    def timeout(self) -> float:
        return self._state.timeout

    @timeout.setter
    def timeout(self, timeout: float) -> None:
        self._state.timeout = timeout


L = TypeVar("L", bound=BaseLock)


class BaseLockGroup(Writer, Generic[L]):
    _check = Check.LOCK

    def __init__(self, locks: Sequence[L], on_lost: OnLost | None) -> None:
        # All clients take locks in the order of their names, so that no two wait for each other.
        by_key = {lock._state.terms().name: lock for lock in locks}
        self.locks = tuple(by_key[key] for key in sorted(by_key))
        self.name = ", ".join(str(lock.name) for lock in self.locks)
        first = self.locks[0]
        self.redis, self.blocking, self.blocking_timeout = first.redis, first.blocking, first.blocking_timeout
        self._known_store, self._on_lost = first._known_store, on_lost
        self._holder = Holder([lock._state for lock in self.locks])

    @property
    def lost(self) -> LockLost | None:
        """Why one of the locks is no longer yours; None while all are."""
        return self._holder.lost

    def _tokens(self) -> Mapping[str, int]:
        return {lock.name: lock.token for lock in self.locks}

    async def _commit(self, commands: Commands) -> list[Any]:
        self._holder.require_valid()
        return await super()._commit(commands)
