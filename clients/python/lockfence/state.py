"""The state of one lock object: who uses it, the attempt to get the lock, and its renewal."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TypeVar

from redis.exceptions import LockError

from .backend import Backend
from .errors import LockLost, LostAndFenced, NoQuorum, no_quorum
from .fence import Fence
from .names import about
from .options import Duration, Options, lease_ms
from .protocol.attempt import Attempt
from .protocol.deadline import Deadline
from .protocol.detached import Detached
from .protocol.info import LockInfo, read_info
from .protocol.terms import EXCLUSIVE, Grant, Terms
from .renewal import Renewal, Stage
from .transport.clients import is_for_asyncio
from .transport.driver import Driver, resolved
from .use import Enclosing, Use

F = TypeVar("F", bound=Fence)

CURRENT = "current"
CLOSING_PAUSES = (0.001, 0.01, 0.1)
"""Seconds. After a `break`, asyncio closes a generator and its blocks only some turns of the loop later."""

_enclosing: Enclosing[LockState] = Enclosing()


class LockState:
    """A signal handler may raise at any point. `end` then frees what has been taken, and can be repeated."""

    def __init__(self, backend: Backend, name: str, timeout: float, options: Options) -> None:
        self.name, self.timeout, self.options, self.token = name, timeout, options, 0
        self.renewal: Renewal | None = None  # the latest
        self.is_held = False  # whether that belongs to the current use. It may be lost
        self.is_resumed = False  # held, and free for a `with` block
        self._backend, self._drivers = backend, backend.drivers
        self._uses: dict[str, Use] = {}  # a dict, because `setdefault` lets only one thread in
        self._attempt: Attempt | None = None  # until it is won or given up
        self._listed: tuple[dict[Hashable, LockState], Hashable] | None = None  # its place in `_enclosing`

    @property
    def use(self) -> Use | None:
        return self._uses.get(CURRENT)

    @property
    def lost(self) -> LockLost | None:
        return self.renewal.lost if self.renewal else LockLost(f"{about(self.name)} was not acquired", self.name)

    def terms(self) -> Terms:
        servers, options = self._drivers.servers, self.options
        client = servers.clients[0]
        try:
            key = client.encode(self.name)
        except client.errors.DataError as error:
            raise NoQuorum(f"{self.name!r} is not a name for a lock: {error}", self.name) from error
        return Terms(key, lease_ms("timeout", self.timeout), servers.names, options.mode, options.min_replicas)

    async def claim(self, use: Use) -> None:
        if (earlier := self.use) and not earlier.is_running():
            with suppress(LockError):
                await self.end(work_was_done=False)
        if self._uses.setdefault(CURRENT, use) is not use:
            raise LockError(f"{about(self.name)} is in use: make another with locks.lock(…)", self.name)

    async def take(self, use: Use, deadline: Deadline) -> bool:
        driver, terms = self._drivers.current(), self.terms()
        enclosing, key = _enclosing.of(use.caller), (terms.name, driver.servers.names)
        outer = enclosing.get(key)
        if outer and deadline.end is None and await outer._keeps_out_for_ever(driver, terms):
            why = "a `with` block around this code holds it. Locks are not reentrant: pass the lock on"
            raise LockError(f"{about(self.name)} would wait for ever: {why}", self.name)
        attempt = self._attempt = Attempt(terms, self.options.holder_name(), deadline, driver.servers.memory)
        grant = await driver.take(attempt)
        if grant is None:
            if not attempt.has_quorum and not deadline.is_called_off:
                raise no_quorum(self.name, "acquired", terms, attempt.failures)
            return False
        await self._hold(use, driver, terms, grant)
        if use.is_block and not (outer and outer._is_wanted() and outer._own_renewal() and not outer.lost):
            self._listed, enclosing[key] = (enclosing, key), self
        return True

    async def _keeps_out_for_ever(self, driver: Driver, terms: Terms) -> bool:
        """Asked by the thread or task that has entered this block. The block may be in an abandoned generator."""
        if self.options.max_hold < inf or not self.options.mode.excludes(terms.mode):
            return False
        for seconds in CLOSING_PAUSES:
            await driver.sleep(seconds)
            if not await self.owned():
                return False
        return True

    async def resume(self, use: Use, detached: Detached) -> None:
        driver, terms = self._drivers.current(), self.terms()
        await self.claim(use)
        grant = await driver.run(partial(detached.resume, terms=terms))
        if grant is None:
            why = "it expired, or was released or broken, before it was resumed"
            raise LockLost(f"{about(self.name)} is lost: {why}", self.name)
        if isinstance(grant, dict):
            raise no_quorum(self.name, "resumed", terms, grant)
        await self._hold(use, driver, terms, grant)
        self.is_resumed = True

    def enter_resumed(self, use: Use) -> None:
        self._uses[CURRENT], self.is_resumed = use, False
        if lost := self.lost:
            raise lost

    async def end(self, work_was_done: bool) -> None:
        """Ends the current use. After an interruption, call it again."""
        self.is_resumed = False
        try:
            await self.give_back(work_was_done)
        except LockError:
            self._uses.clear()
            raise
        self._uses.clear()

    async def give_back(self, work_was_done: bool) -> None:
        """Raises `LockLost` if the lock was lost before."""
        if self._listed:
            enclosing, key = self._listed
            if enclosing.get(key) is self:
                enclosing.pop(key, None)
            self._listed = None
        if attempt := self._attempt:
            driver = self._drivers.current()
            driver.leave(attempt)
            if attempt.may_have_lease:
                await driver.finish(attempt.give_up)
            self._attempt = None
        if self.renewal and self.is_held:
            try:
                await self.renewal.end(self._drivers.current(), work_was_done)
            except LockError:
                self.is_held = False
                raise
            self.is_held = False

    async def confirm(self) -> None:
        """Asks the servers, and raises `LockLost` unless they still have the lease."""
        await self._require_renewal().refresh(self._drivers.current(), None)

    async def extend(self, additional_time: Duration | None, replace_ttl: bool) -> None:
        renewal = self._require_renewal()
        left = renewal.time_left()
        if additional_time is None:
            time = max(renewal.hold.terms.ttl, left)
        else:
            time = lease_ms("additional_time", additional_time) / 1000 + (0 if replace_ttl else left)
        await renewal.refresh(self._drivers.current(), time)

    async def owned(self) -> bool:
        renewal = self._own_renewal()
        if renewal is None or not self._is_wanted():
            return False
        try:
            await renewal.refresh(self._drivers.current(), None)
        except LockLost:
            return False
        return True

    async def info(self) -> LockInfo | None:
        terms = self.terms()
        found = await self._drivers.current().run(partial(read_info, terms=terms))
        if isinstance(found, dict):
            raise no_quorum(self.name, "inspected", terms, found)
        return found

    async def detach(self) -> str:
        await self.extend(None, replace_ttl=False)
        text = self._require_renewal().detach()
        if self.use and not self.use.is_block:
            await self.end(work_was_done=False)
        return text

    async def fence(self, kind: type[F], redis: object, name: str | None, expiry: Duration | None, is_async: bool) -> F:
        self.require_fence()
        if is_for_asyncio(redis) and not is_async:
            raise TypeError("a client for asyncio needs the locks of lockfence.asyncio")
        fence = kind(redis, name, self.token) if name else kind._of_lock(redis, self.name, self.token)
        fence._known_store = (redis, self._backend.store_of(redis))
        await fence._advance(expiry)
        if expiry is not None:
            self.require_valid()  # the process may have stalled for longer than a later holder's fence lasted
        return fence

    def require_valid(self) -> None:
        if self.lost or not self.is_held:
            raise LostAndFenced(f"{self.lost or about(self.name) + ' is not held'}. Stop working.", self.name)

    def require_fence(self) -> None:
        """A fence may have expired, and a later holder's token with it: a lost lock must not create it again."""
        if self.options.mode != EXCLUSIVE:
            why = "it knows only the highest token, and would shut out the other holders"
            raise LockError(f"a shared lock or a semaphore cannot have a fence elsewhere: {why}", self.name)
        self.require_valid()

    async def _hold(self, use: Use, driver: Driver, terms: Terms, grant: Grant) -> None:
        servers = driver.servers
        servers.memory.highest_token = max(servers.memory.highest_token, grant.token)
        renewal = Renewal(driver, self.name, terms, grant)
        if not use.is_gathering:
            renewal.apply(self.options)
        self.token, self.renewal, self.is_held, self._attempt = grant.token, renewal, True, None
        renewal.start(self._is_wanted, partial(self._report_loss, driver.notifier()))
        if leaving := servers.leave_old_primary():
            await resolved(leaving)

    def _report_loss(self, notify: Callable[[Callable[[], object]], object], reason: LockLost) -> None:
        """Runs with the renewals, so the members of a group come here one after the other."""
        use = self.use
        if use and use.is_running() and not (use.is_gathering or use.was_told):
            use.was_told = True
            notify(partial(use.tell, reason))

    def _is_wanted(self) -> bool:
        use = self.use
        return use is not None and use.is_running()

    def _own_renewal(self) -> Renewal | None:
        renewal = self.renewal
        return renewal if renewal and renewal.stage is Stage.HELD and not renewal.is_inherited else None

    def _require_renewal(self) -> Renewal:
        if renewal := self._own_renewal():
            return renewal
        raise LockError(f"{about(self.name)} is not held by this process", self.name)
