"""One lock. `lockfence.threads` and `lockfence.asyncio` add the methods that programs call."""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import TypeVar

from redis.exceptions import LockError

from .blocks import Enclosing, Use
from .errors import LockLost, NoQuorum, about, no_quorum
from .fence import Fence
from .lockable import Lockable
from .options import Duration, OnLost, Options, lease_ms, seconds
from .protocol.attempt import Attempt
from .protocol.detached import Detached
from .protocol.hold import Hold
from .protocol.info import LockInfo, read_info
from .protocol.terms import Grant, Terms
from .renewal import Stage, Tenure
from .servers import Servers
from .transport import clock
from .transport.clients import is_for_asyncio
from .transport.driver import Driver, resolved

F = TypeVar("F", bound=Fence)

_enclosing: Enclosing[BaseLock] = Enclosing()


class BaseLock(Lockable, Fence):
    def __init__(
        self,
        servers: Servers,
        name: str,
        timeout: Duration,
        blocking: bool,
        wait: Duration | None,
        on_lost: OnLost | None,
        options: Options | None = None,
    ) -> None:
        super().__init__(servers.drivers, servers.client, blocking, wait, on_lost, options or Options())
        self.name, self.token, self.timeout = name, 0, seconds("timeout", timeout)
        self._attempt: Attempt | None = None  # until it is won or given up
        self._tenure: Tenure | None = None  # the latest
        self._has_tenure = False  # whether that belongs to the current use
        self._listed: tuple[dict[Hashable, BaseLock], Hashable] | None = None  # its place in `_enclosing`

    @property
    def lost(self) -> LockLost | None:
        """Why the lock is no longer yours; None while it is."""
        return self._tenure.lost if self._tenure else LockLost(f"{about(self.name)} was not acquired", self.name)

    @property
    def _is_held(self) -> bool:
        return self._has_tenure

    def _terms(self) -> Terms:
        servers, options = self._drivers.servers, self._options
        client = servers.clients[0]
        try:
            key = client.encode(self.name)
        except client.errors.DataError as error:
            raise NoQuorum(f"{self.name!r} is not a name for a lock: {error}", self.name) from error
        return Terms(key, lease_ms("timeout", self.timeout), servers.names, options.mode, options.min_replicas)

    async def _take(self, use: Use, started: float, deadline: float | None) -> bool:
        driver, terms = self._drivers.current(), self._terms()
        enclosing, key = _enclosing.of(self._caller()), (terms.name, driver.servers.names)
        outer = enclosing.get(key)
        if outer and deadline is None and outer._options.mode.excludes(terms.mode) and await outer._owned():
            why = "a `with` block around this code holds it. Locks are not reentrant: pass the lock on"
            raise LockError(f"{about(self.name)} would wait for ever: {why}", self.name)
        attempt = Attempt(terms, self._options.holder_name(), started, deadline, driver.servers.highest_token)
        self._attempt = attempt
        grant = await driver.take(attempt)
        if grant is None:
            if not attempt.has_quorum:
                raise no_quorum(self.name, "acquired", terms, attempt.failures)
            return False
        await self._hold(driver, terms, grant)
        if use.is_block and not (outer and outer._is_wanted()):
            self._listed, enclosing[key] = (enclosing, key), self
        return True

    async def _hold(self, driver: Driver, terms: Terms, grant: Grant) -> None:
        servers = driver.servers
        servers.highest_token = max(servers.highest_token, grant.token)
        tenure = Tenure(driver, self.name, Hold(terms, grant, self._options.renew), self._options.hold_at_least)
        self.token, self._tenure, self._has_tenure, self._attempt = grant.token, tenure, True, None
        tenure.start(self._is_wanted, self._tell)
        if leaving := servers.leave_old_primary():
            await resolved(leaving)

    async def _give_back(self, work_was_done: bool) -> None:
        if self._listed:
            enclosing, key = self._listed
            enclosing.pop(key, None)
            self._listed = None
        if attempt := self._attempt:
            driver = self._drivers.current()
            driver.leave(attempt)
            if attempt.may_have_lease:
                await driver.finish(attempt.give_up)
            self._attempt = None
        if self._tenure and self._has_tenure:
            try:
                await self._tenure.end(self._drivers.current(), work_was_done)
            except LockError:
                self._has_tenure = False
                raise
            self._has_tenure = False

    def _own_tenure(self) -> Tenure | None:
        tenure = self._tenure
        return tenure if tenure and tenure.stage is Stage.HELD and not tenure.is_inherited else None

    def _require_tenure(self) -> Tenure:
        if tenure := self._own_tenure():
            return tenure
        raise LockError(f"{about(self.name)} is not held by this process", self.name)

    async def _refresh(self, additional_time: Duration | None, replace_ttl: bool) -> None:
        tenure = self._require_tenure()
        hold = tenure.hold
        left = hold.time_left(clock.now())
        if additional_time is None:
            time = max(hold.terms.ttl, left)
        else:
            time = lease_ms("additional_time", additional_time) / 1000 + (0 if replace_ttl else left)
        await tenure.refresh(self._drivers.current(), time)

    async def _owned(self) -> bool:
        tenure = self._own_tenure()
        if tenure is None or not self._is_wanted():
            return False
        try:
            await tenure.refresh(self._drivers.current(), None)
        except LockLost:
            return False
        return True

    async def _info(self) -> LockInfo | None:
        terms = self._terms()
        found = await self._drivers.current().run(partial(read_info, terms=terms))
        if isinstance(found, dict):
            raise no_quorum(self.name, "inspected", terms, found)
        return found

    async def _detach(self) -> str:
        await self._refresh(None, replace_ttl=False)
        text = self._require_tenure().detach()
        if self._use and not self._use.is_block:
            await self._end(work_was_done=False)
        return text

    async def _resume(self, use: Use, detached: Detached) -> None:
        driver, terms = self._drivers.current(), self._terms()
        await self._claim(use)
        grant = await driver.run(partial(detached.resume, terms=terms))
        if grant is None:
            why = "it expired, or was released or broken, before it was resumed"
            raise LockLost(f"{about(self.name)} is lost: {why}", self.name)
        if isinstance(grant, dict):
            raise no_quorum(self.name, "resumed", terms, grant)
        await self._hold(driver, terms, grant)
        self._is_resumed = True

    async def _fence(self, kind: type[F], redis: object, name: str | None, expiry: Duration | None) -> F:
        self._require_fence()
        if is_for_asyncio(redis) and not self._is_async:
            raise TypeError("a client for asyncio needs the locks of lockfence.asyncio")
        fence = kind(redis, name, self.token) if name else kind._of_lock(redis, self.name, self.token)
        await fence._advance(expiry)
        if expiry is not None:
            self._require_valid()  # the process may have stalled for longer than a later holder's fence lasted
        return fence
