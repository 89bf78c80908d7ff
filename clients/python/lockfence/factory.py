"""Makes locks. `lockfence.threads` and `lockfence.asyncio` add the methods that use the network."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, ClassVar, Generic, TypeVar, Unpack

from redis.exceptions import LockError

from .backend import Backend
from .lock import BaseLock
from .options import DEFAULT_TIMEOUT, Duration, LockOptions, OnLost, Options
from .protocol.detached import Detached

L = TypeVar("L", bound=BaseLock)
C = TypeVar("C")


class BaseLockfence(Generic[L, C]):
    _Lock: type[L]
    _is_async: ClassVar[bool]

    def __init__(
        self, redis: C | Sequence[C], *, holder: str | None = None, name: str | None = None, min_replicas: int = 0
    ) -> None:
        """`holder` and `min_replicas` are defaults for `lock`. `name` is another word for `holder`."""
        self._backend = self._backend_for(redis)
        self._drivers, self._count = self._backend.drivers, len(self._backend.drivers.servers)
        self._options = Options().overridden({"holder": holder or name, "min_replicas": min_replicas}, self._count)

    def lock(
        self,
        name: str,
        timeout: Duration | None = None,
        blocking: bool = True,
        blocking_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        **options: Unpack[LockOptions],
    ) -> L:
        """A lock, for `with locks.lock("name") as lock:`. Times are seconds or `timedelta`.

        The lock is renewed in the background. If this process dies it is free after `timeout`, by default 30 seconds.
        `blocking_timeout` limits the wait for the lock. `on_lost` is called with the reason when the lock is lost.

        `shared=True` is for readers, and `limit=n` admits n holders. With `renew=False` the lease ends after `timeout`.
        `hold_at_least` keeps others out for that long, even after the release. After `max_hold` the lock is lost and
        released. `holder` is the name that `info` shows. `min_replicas` is how many replicas must acknowledge the grant
        and each renewal.
        """
        checked = self._options.overridden(options, self._count)
        timeout = timeout or DEFAULT_TIMEOUT
        return self._Lock(self._backend, name, timeout, blocking, blocking_timeout, on_lost, checked)

    async def aclose(self) -> None:
        """Closes the connections that locks have used."""
        await self._drivers.current().close()

    def _backend_for(self, redis: object) -> Backend:
        return Backend(redis, self._is_async)

    @staticmethod
    def _members(names: Iterable[str], make: Callable[[str], L]) -> list[L]:
        if isinstance(names, str | bytes):
            raise TypeError("lock_all needs a list of names, not one name")
        if locks := [make(name) for name in names]:
            return locks
        raise LockError("lock_all needs at least one name")

    def _to_resume(
        self, text: str | bytes, on_lost: OnLost | None, renew: bool, max_hold: Duration | None
    ) -> tuple[L, Detached]:
        if not isinstance(text, str | bytes):
            raise TypeError(f"resume needs the string from detach(), not {type(text).__name__}")
        try:
            detached = Detached.parse(text.decode(errors="replace") if isinstance(text, bytes) else text)
        except ValueError as error:
            raise LockError(str(error)) from None
        name: Any = detached.name
        with suppress(UnicodeDecodeError):
            name = name.decode(self._drivers.servers.clients[0].encoding)
        if detached.servers != self._count:
            raise LockError(f"the lock was taken on {detached.servers} servers, but here are {self._count}", name)
        lock = self.lock(
            name,
            detached.ttl_ms / 1000,
            on_lost=on_lost,
            renew=renew,
            shared=detached.mode.shared,
            limit=detached.mode.limit,
            hold_at_least=detached.hold_ms / 1000,
            max_hold=max_hold,
        )
        return lock, detached
