"""What a lock and a group of locks share, for threads and for asyncio."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from redis.exceptions import LockError

from .blocks import Use
from .errors import LockHeld, LockLost, LostAndFenced, about, as_text
from .fence import Writer
from .options import Duration, OnLost, Options, deadline_of
from .protocol.script import Check
from .protocol.terms import EXCLUSIVE
from .sql import advance_all
from .transport import clock
from .transport.driver import Drivers, resolved

CURRENT = "current"


class Lockable(Writer, ABC):
    name: str
    _check = Check.LOCK

    def __init__(
        self,
        drivers: Drivers,
        redis: Any,
        blocking: bool,
        blocking_timeout: Duration | None,
        on_lost: OnLost | None,
        options: Options,
    ) -> None:
        self.redis, self.blocking, self.blocking_timeout = redis, blocking, blocking_timeout
        self._drivers, self._on_lost, self._options = drivers, on_lost, options
        self._uses: dict[str, Use] = {}  # a dict, because `setdefault` lets only one thread in
        self._is_resumed = False  # held, and free for a `with` block
        self._entering: dict[int, Use] = {}  # by caller: the block that is about to call `acquire`

    @abstractmethod
    def acquire(self) -> bool | Awaitable[bool]: ...

    @abstractmethod
    def _caller(self) -> int:
        """Identifies the current thread or task."""

    @property
    @abstractmethod
    def lost(self) -> LockLost | None:
        """Why the lock is no longer yours; None while it is."""

    @property
    @abstractmethod
    def _is_held(self) -> bool:
        """Whether it was acquired and not given back. It may be lost."""

    @abstractmethod
    async def _take(self, use: Use, started: float, deadline: float | None) -> bool: ...

    @abstractmethod
    async def _give_back(self, work_was_done: bool) -> None:
        """Frees all that `_take` may have taken, wherever that or an earlier call was interrupted."""

    @abstractmethod
    async def _refresh(self, additional_time: Duration | None, replace_ttl: bool) -> None: ...

    @abstractmethod
    async def _owned(self) -> bool: ...

    @property
    def _use(self) -> Use | None:
        return self._uses.get(CURRENT)

    def _is_wanted(self) -> bool:
        use = self._use
        return use is not None and use.is_running()

    def _known_drivers(self) -> Drivers:
        return self._drivers

    async def _claim(self, use: Use) -> None:
        if self._use and not self._is_wanted():
            await self._abort(self._use)
        if self._uses.setdefault(CURRENT, use) is not use:
            raise LockError(f"{about(self.name)} is in use: make another with locks.lock(…)", self.name)

    async def _acquire(self, use: Use, blocking: bool | None = None, timeout: Duration | None = None) -> bool:
        """After an exception, the caller must `_abort`."""
        now = clock.now()
        blocking = self.blocking if blocking is None else blocking
        deadline = deadline_of(now, blocking, self.blocking_timeout if timeout is None else timeout)
        await self._claim(use)
        if await self._take(use, now, deadline):
            return True
        await self._abort(use)
        return False

    async def _enter(self, use: Use) -> None:
        if self._is_resumed:
            self._uses[CURRENT], self._is_resumed = use, False
            if lost := self.lost:
                raise lost
            return
        caller = self._caller()
        try:
            self._entering[caller] = use
            acquired = self.acquire()  # the public method: programs override or wrap it
            if acquired is not True and not await resolved(acquired):
                raise self._refusal()
        finally:
            self._entering.pop(caller, None)

    def _next_use(self) -> Use:
        return self._entering.pop(self._caller(), None) or Use()

    def _refusal(self) -> LockHeld:
        return LockHeld(f"{about(self.name)} is held by another client", self.name)

    async def _end(self, work_was_done: bool) -> None:
        self._is_resumed = False
        try:
            await self._give_back(work_was_done)
        except LockError:
            self._uses.clear()
            raise
        self._uses.clear()  # not after an interruption, which leaves the rest to `_abort`

    async def _abort(self, use: Use | None, work_was_done: bool = False) -> None:
        if use and use is self._use:
            use.was_aborted = True  # if this is interrupted too, the next use completes it
            with suppress(LockError):
                await self._end(work_was_done)

    def _require_held(self) -> None:
        if not self._is_held:
            raise LockError(f"{about(self.name)} is not held", self.name)

    def _require_valid(self) -> None:
        if self.lost or not self._is_held:
            raise LostAndFenced(f"{self.lost or about(self.name) + ' is not held'}. Stop working.", self.name)

    def _require_fence(self) -> None:
        """A fence may have expired, and a later holder's token with it: a lost lock must not create it again."""
        if self._options.mode != EXCLUSIVE:
            why = "it knows only the highest token, and would shut out the other holders"
            raise LockError(f"a shared lock or a semaphore cannot have a fence elsewhere: {why}", self.name)
        self._require_valid()

    async def _fence_sql(self, connection: object, may_await: bool) -> None:
        self._require_fence()
        tokens = {as_text(name): own for name, own in self._tokens().items()}
        await advance_all(connection, tokens, may_await)

    def _tell(self, reason: LockLost) -> None:
        if self._on_lost:
            self._on_lost(reason)
