"""Locks for threads and greenlets. Requests go out on the calling thread; one thread renews all locks."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Literal, Self, TypeVar, Unpack

from redis import Redis
from redis.exceptions import LockError

from .blocks import Use, entering, watched
from .deprecated import in_background
from .errors import LockHeld, LockLost
from .fence import Fence, Fences
from .group import BaseLockGroup
from .lock import BaseLock
from .lockable import Lockable
from .locks import BaseLockfence
from .options import Duration, LockOptions, OnLost
from .protocol.info import LockInfo
from .transport.clients import BlockingClient
from .transport.driver import complete

__all__ = ["Fence", "Lock", "LockGroup", "LockHeld", "LockLost", "Lockfence", "in_background"]

T = TypeVar("T")


class BlockingLockable(Lockable):
    _is_async = False

    def acquire(self, blocking: bool | None = None, blocking_timeout: Duration | None = None) -> bool:
        """Takes the lock, or returns False if another client keeps it. Call `release` in a `finally`."""
        use = self._next_use()
        return self._or_abort(use, lambda: self._acquire(use, blocking, blocking_timeout))

    def release(self) -> None:
        """Gives the lock back. Raises `LockLost` if it was lost before."""
        use = self._use
        try:
            if is_held := self._is_held:
                complete(self._end(work_was_done=True))
        except BaseException:
            complete(self._abort(use, work_was_done=True))
            raise
        if not is_held:
            self._require_held()

    def extend(self, additional_time: Duration | None = None, replace_ttl: bool = False) -> Literal[True]:
        """Renews the lease now, or adds time to it as in redis-py. Raises `LockLost` if it is too late."""
        complete(self._refresh(additional_time, replace_ttl))
        return True

    def owned(self) -> bool:
        """Asks the servers whether this object holds the lock."""
        return complete(self._owned())

    def fence_sql(self, connection: object) -> None:
        """First in an SQL transaction: raises `Fenced` if a later holder has been there. See `lockfence.sql`."""
        complete(self._fence_sql(connection, may_await=False))

    def __enter__(self) -> Self:
        use = entering(self)
        self._or_abort(use, lambda: self._enter(use))
        return self

    @watched
    def __exit__(self, kind: object, error: object, trace: object) -> None:
        try:
            self.release()
        except LockError:
            if kind is None:  # else the error of the block says more
                raise

    def _caller(self) -> int:
        return threading.get_ident()

    def _or_abort(self, use: Use, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """A signal handler can raise at any point, also when the coroutine has already returned."""
        try:
            return complete(work())
        except BaseException:
            complete(self._abort(use))
            raise


class Lock(BlockingLockable, BaseLock):
    """A lock for one block, or one `acquire` and `release`, at a time."""

    def fence(self, redis: BlockingClient, name: str | None = None, *, expiry: Duration | None = None) -> Fence:
        """Protects data on another server, which rejects the writes of all earlier holders from now on."""
        return complete(self._fence(Fence, redis, name, expiry))

    def locked(self) -> bool:
        """Asks the servers whether any client holds the lock."""
        return complete(self._info()) is not None

    def detach(self) -> str:
        """Stops renewing, and returns a string for `resume`. Keep it secret: it is enough to release the lock."""
        return complete(self._detach())


class LockGroup(BlockingLockable, BaseLockGroup[Lock]):
    """Several locks, all or none."""

    def fence(self, redis: BlockingClient, *, expiry: Duration | None = None) -> Fences:
        """`Lock.fence` for all of them."""
        return complete(self._fence(Fences, redis, expiry))


class Lockfence(BaseLockfence[Lock, BlockingClient]):
    """Locks on the server of `redis`, or on a majority of several independent servers."""

    _Lock = Lock
    _Client = Redis

    def lock_all(
        self,
        names: Iterable[str],
        timeout: Duration | None = None,
        blocking: bool = True,
        blocking_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        **options: Unpack[LockOptions],
    ) -> LockGroup:
        """Several locks, taken in sorted order under one deadline. If one is lost, all are. Arguments as for `lock`."""
        locks = self._members(names, lambda name: self.lock(name, timeout, blocking, blocking_timeout, **options))
        return LockGroup(locks, on_lost)

    def resume(self, detached: str | bytes, on_lost: OnLost | None = None, *, renew: bool = True) -> Lock:
        """Continues a lock from `detach`, or raises `LockLost`. Use the result in `with`, or call its `release`."""
        (lock, parsed), use = self._to_resume(detached, on_lost, renew), Use()
        lock._or_abort(use, lambda: lock._resume(use, parsed))
        return lock

    def info(self, name: str) -> LockInfo | None:
        """Who holds the lock; None if it is free."""
        return complete(self.lock(name)._info())

    def close(self) -> None:
        """Closes the connections that locks have used."""
        complete(self.aclose())
