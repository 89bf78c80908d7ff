"""Several locks that are taken, lost and released together."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Generic, TypeVar

from redis.exceptions import LockError

from .blocks import Use
from .errors import LockHeld, LockLost
from .fence import Fence, Fences
from .lock import BaseLock
from .lockable import Lockable
from .options import Duration, OnLost
from .transaction import Commands

L = TypeVar("L", bound=BaseLock)
F = TypeVar("F", bound=Fences)


class BaseLockGroup(Lockable, Generic[L]):
    def __init__(self, locks: Sequence[L], on_lost: OnLost | None) -> None:
        # All clients take locks in the order of their names, so that no two wait for each other.
        by_key = {lock._terms().name: lock for lock in locks}
        self.locks = tuple(by_key[key] for key in sorted(by_key))
        first = self._refused = self.locks[0]
        super().__init__(first._drivers, first.redis, first.blocking, first.blocking_timeout, on_lost, first._options)
        self.name = ", ".join(str(lock.name) for lock in self.locks)
        self._is_complete = False
        self._untold: list[None] = []  # has one item until a loss is reported; only one thread can pop it
        for lock in self.locks:
            lock._on_lost = self._member_lost

    @property
    def lost(self) -> LockLost | None:
        """Why one of the locks is no longer yours; None while all are."""
        return next(filter(None, (lock.lost for lock in self.locks)), None)

    @property
    def _is_held(self) -> bool:
        return self._is_complete

    def _tokens(self) -> Mapping[str, int]:
        return {lock.name: lock.token for lock in self.locks}

    async def _take(self, use: Use, started: float, deadline: float | None) -> bool:
        for lock in self.locks:
            await lock._claim(use)
            if not await lock._take(use, started, deadline):
                self._refused = lock
                return False
        self._is_complete, self._untold = True, [None]
        if lost := self.lost:
            raise lost
        return True

    def _refusal(self) -> LockHeld:
        return self._refused._refusal()

    async def _give_back(self, work_was_done: bool) -> None:
        self._is_complete, self._untold = False, []
        errors: list[BaseException] = []
        for lock in reversed(self.locks):
            try:
                if lock._use is self._use:
                    await lock._end(work_was_done)
            except BaseException as error:  # also if the task is cancelled: the others must not stay renewed
                errors.append(error)
        if errors:
            raise min(errors, key=lambda error: isinstance(error, LockError))

    def _member_lost(self, reason: LockLost) -> None:
        try:
            self._untold.pop()
        except IndexError:
            return
        self._tell(reason)

    async def _refresh(self, additional_time: Duration | None, replace_ttl: bool) -> None:
        for lock in self.locks:
            await lock._refresh(additional_time, replace_ttl)

    async def _owned(self) -> bool:
        return all([await lock._owned() for lock in self.locks])

    async def _commit(self, commands: Commands) -> list[Any]:
        self._require_valid()
        return await super()._commit(commands)

    async def _fence(self, kind: type[F], redis: object, expiry: Duration | None) -> F:
        self._require_fence()
        fences = [await lock._fence(Fence, redis, None, expiry) for lock in self.locks]
        return kind(redis, {key: fence.token for fence in fences for key in fence._tokens()})
