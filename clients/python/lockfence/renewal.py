"""One acquisition of a lock, from its grant to its end. The holder either has its lease renewed, or is told."""

from __future__ import annotations

import os
from collections.abc import Callable
from enum import Enum, auto
from functools import partial

from .errors import LockLost, no_quorum
from .names import about
from .options import OnLost, Options
from .protocol.detached import Detached
from .protocol.hold import HELD_TOO_LONG, Hold
from .protocol.messages import Port, Steps
from .protocol.release import release_later
from .protocol.terms import Grant, Terms
from .transport import clock
from .transport.driver import Driver


class Stage(Enum):
    HELD = auto()
    RELEASED = auto()
    LINGERING = auto()  # released, but the lease stays for `hold_at_least`
    DETACHED = auto()


class Renewal:
    def __init__(self, driver: Driver, name: str, terms: Terms, grant: Grant) -> None:
        self.hold, self.stage = Hold(terms, grant, renews=True), Stage.HELD
        self._driver, self._name, self._pid = driver, name, os.getpid()
        self._not_before = grant.sent
        self._lost: dict[str, LockLost] = {}  # a dict, so that two threads agree on one object
        self._keeping: Callable[[Port], Steps[None]] | None = None

    @property
    def lost(self) -> LockLost | None:
        why = self.hold.loss(clock.now())
        if why is None:
            return None
        return self._lost.setdefault(why, LockLost(f"{about(self._name)} is lost: {why}", self._name))

    @property
    def is_inherited(self) -> bool:
        """In a forked child. The lock stays its parent's."""
        return os.getpid() != self._pid

    def time_left(self) -> float:
        return self.hold.time_left(clock.now())

    def apply(self, options: Options) -> None:
        """At the grant. For the members of a group that is the group's; until then they are renewed."""
        now = clock.now()
        self._not_before = now + options.hold_at_least
        self.hold.renews, self.hold.limit = options.renew, now + options.max_hold

    def start(self, is_wanted: Callable[[], bool], report: OnLost) -> None:
        self._keeping = partial(self._keep, is_wanted, report)
        self._driver.schedule(self._keeping, min(self.hold.due, self.hold.limit))

    def _keep(self, is_wanted: Callable[[], bool], report: OnLost, port: Port) -> Steps[None]:
        hold, all_kept = self.hold, self._driver.kept
        all_kept.add(hold)
        try:
            yield from hold.keep(port, is_wanted, all_kept)
        except Exception as error:
            hold.lose(f"its renewal failed: {error!r}")
        all_kept.discard(hold)
        stray = hold.stop_retaking()
        if self.stage is Stage.HELD:
            hold.lose("its block has ended")
            if lost := self.lost:
                report(lost)
            if port.now() >= self._not_before:
                yield from release_later(port, hold.terms, hold.owner, [*stray | hold.may_have_lease])
            elif hold.loss(port.now()) == HELD_TOO_LONG:
                yield from hold.linger(port, self._not_before)
        elif self.stage is Stage.RELEASED:
            yield from release_later(port, hold.terms, hold.owner, [*stray])

    def _stop(self, stage: Stage) -> None:
        self.stage, self.hold.is_kept = stage, False
        if self._keeping:
            self._driver.unschedule(self._keeping)
            self._keeping = None

    async def end(self, driver: Driver, work_was_done: bool) -> None:
        """Gives the lock back, and raises `LockLost` if it was lost before. After an interruption, call it again."""
        if self.stage is Stage.DETACHED or self.is_inherited:
            return
        hold, now = self.hold, clock.now()
        hold.loss(now)
        if work_was_done and now < self._not_before:
            self._stop(Stage.LINGERING)
            if failures := await driver.run_with_renewals(partial(hold.linger, until=self._not_before)):
                raise self.lost or no_quorum(self._name, "held for its minimum time", hold.terms, failures)
        else:
            self._stop(Stage.RELEASED)
            await driver.finish(hold.release)
        # A slow release does not make the work before it unsafe.
        if hold.loss(now) and (lost := self.lost):
            raise lost

    async def refresh(self, driver: Driver, seconds: float | None) -> None:
        failures = await driver.run_with_renewals(partial(self.hold.refresh, seconds=seconds))
        if lost := self.lost:
            raise lost
        if failures:
            raise no_quorum(self._name, "checked" if seconds is None else "extended", self.hold.terms, failures)

    def detach(self) -> str:
        hold, terms = self.hold, self.hold.terms
        self._stop(Stage.DETACHED)
        hold.lose("it was detached")
        rest_ms = max(round(1000 * (self._not_before - clock.now())), 0)
        servers = len(terms.servers)
        return Detached(terms.name, hold.owner, hold.token, terms.ttl_ms, terms.mode, servers, rest_ms).format()
