"""The driver for threads. A caller borrows a lane, which is a set of connections, and sends on its own thread."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import TypeVar

from ..protocol.messages import Procedure
from . import clock, host
from .driver import Driver, Drivers
from .gates import Gates
from .loop import Loop, RenewalLoop
from .router import Job, Router, reporting
from .servers import Servers

T = TypeVar("T")

LANES = 30
"""Each has up to two connections to a server, and the renewal thread has three: 63 in all."""
WAITING_LANES = 24
"""The others stay free for releases and transactions."""
LANE_PATIENCE = 0.5
"""A server that hangs takes up all lanes. After this many seconds, the renewal thread pipelines a request instead."""
JUST_USED = 0.001
"""A lane that has read within this many seconds saves a system call."""

_renewal_loops: dict[int, RenewalLoop] = {}  # by process


class Lane:
    def __init__(self, background: Router) -> None:
        self._loop = Loop()
        self._used = clock.now()
        self.router = Router(background.servers, self._loop, background)

    def run(self, procedure: Procedure[T]) -> T:
        job: Job[T] = Job(self.router)
        try:
            if clock.now() > self._used + JUST_USED:
                self._loop.read(0)  # late replies, and connections that were closed meanwhile
            job.start(procedure)
            while not job.is_done:
                self._loop.turn()
            self._loop.flush()  # a request must not leave much later, with the lane's next use
        except BaseException:
            # A signal handler may have raised between any two steps, so the lane is not used again.
            job.cancel()
            self.router.close_idle()
            raise
        self._used = clock.now()
        return job.result


class BlockingDriver(Driver):
    def __init__(self, servers: Servers, renewals: RenewalLoop) -> None:
        super().__init__(Router(servers, renewals), WAITING_LANES)
        self._renewals = renewals
        self._lanes = Gates(LANES)
        self._idle: list[Lane] = []

    async def run(self, procedure: Procedure[T], may_queue: bool = False) -> T:
        visitor = object()
        try:
            if not self._lanes.enter(visitor):
                await self.wait_at(self._lanes, visitor, None, None if may_queue else clock.now() + LANE_PATIENCE)
                if not self._lanes.enter(visitor):
                    self._lanes.leave(visitor)
                    return await self.run_with_renewals(procedure)
            lane = self._idle_lane() or Lane(self.background)
            result = lane.run(procedure)
            self._idle.append(lane)
            self._lanes.leave(visitor)
        except BaseException:  # not `finally`, which a signal handler could interrupt
            self._lanes.leave(visitor)
            raise
        return result

    finish = run

    def _idle_lane(self) -> Lane | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    async def run_with_renewals(self, procedure: Procedure[T]) -> T:
        if not self._renewals.is_running:
            return await self.run(procedure)
        results: list[T | Exception] = []
        done = host.Flag()

        def report(result: T | Exception) -> None:
            results.append(result)
            done.set()

        job: Job[None] = Job(self.background)
        try:
            self._renewals.post(partial(job.start, reporting(procedure, report)))
            done.wait()
        except BaseException:
            # The caller cleans up next, so the procedure must send nothing more.
            cancelled = host.Flag()
            self._renewals.post(job.cancel)
            self._renewals.post(cancelled.set)
            cancelled.wait()
            raise
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    async def sleep(self, seconds: float) -> None:
        host.Flag().wait(seconds)

    async def wait_at(self, gates: Gates, visitor: object, key: Hashable, deadline: float | None) -> None:
        inside = host.Flag()
        if not gates.enter(visitor, key, inside.set):
            inside.wait(None if deadline is None else deadline - clock.now())

    def notifier(self) -> Callable[[Callable[[], object]], object]:
        return host.notifier()

    async def close(self) -> None:
        while lane := self._idle_lane():
            lane.router.close_idle()
        self._renewals.post(self.background.close_idle)


class BlockingDrivers(Drivers):
    def __init__(self, clients: Sequence[object]) -> None:
        self.servers = Servers(clients, is_async=False)
        self._by_process: dict[int, BlockingDriver] = {}

    def current(self) -> Driver:
        pid = os.getpid()
        if driver := self._by_process.get(pid):
            return driver
        for parent in self._by_process.copy().keys() - {pid}:
            self._by_process.pop(parent, None)
        renewals = _renewal_loops.get(pid) or _renewal_loops.setdefault(pid, RenewalLoop())
        renewals.start()
        return self._by_process.setdefault(pid, BlockingDriver(self.servers, renewals))
