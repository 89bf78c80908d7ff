"""The driver for asyncio. Tasks share pipelined connections, and the event loop renews the locks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Protocol, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from ...protocol.messages import Procedure
from .. import clock, host, tcp
from ..local_queue import LocalQueues
from .driver import Driver, Drivers
from .link import DISCONNECTED, Link, State
from .pacer import Pacer
from .quorum import Servers
from .router import Job, Router, reporting
from .timers import Timer, Timers
from .voter import Endpoint

T = TypeVar("T")

WAITING_CONNECTIONS = 48
STALLING_CROWD = 5000
"""So many waiters can stall the loop as they start or time out, before any of them has reached the pacer."""
ARRIVALS_AT_ONCE = 1000
"""Further acquires begin in later turns. To set up a waiter costs ten times as much as to start its task."""

_reactors: dict[asyncio.AbstractEventLoop, AsyncReactor] = {}


class Tenant(Protocol):
    def leave(self) -> None:
        """The event loop ends."""


class AsyncReactor:
    """All that locks have in one event loop. It ends with that loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.drivers: WeakKeyDictionary[Drivers, AsyncDriver] = WeakKeyDictionary()
        self.links: set[StreamLink] = set()
        self.connecting: set[asyncio.Task[None]] = set()
        self.tenants: WeakSet[Tenant] = WeakSet()
        self.is_closed = False
        self._timers = Timers()
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_at = inf  # on the loop's clock, which stops in a suspend, and which tests can freeze
        # A loop closes its generators after its last task has ended. There is no other hook for that moment.
        self._life = self._live()
        with suppress(StopIteration):
            self._life.asend(None).send(None)

    @classmethod
    def current(cls) -> AsyncReactor:
        loop = asyncio.get_running_loop()
        if loop not in _reactors:
            for other in _reactors.copy():
                if other.is_closed():
                    _reactors.pop(other, None)  # closed by hand, without closing its generators
            _reactors[loop] = cls(loop)
        return _reactors[loop]

    async def _live(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            self.is_closed = True
            _reactors.pop(self.loop, None)
            for link in list(self.links):
                link.close()
            for tenant in list(self.tenants):
                tenant.leave()
            await asyncio.gather(*self.connecting, return_exceptions=True)

    def open(self, servers: Servers, endpoint: Endpoint) -> Link:
        return StreamLink(self, servers, endpoint)

    def call_at(self, time: float, callback: Callable[[], object]) -> Timer:
        """All timers share one of asyncio's, which are several times more expensive."""
        self._ring_by(time)
        return self._timers.add(time, callback)

    def _ring_by(self, time: float) -> None:
        when = self.loop.time() + (time - clock.now())
        if when < self._alarm_at:
            if self._alarm:
                self._alarm.cancel()
            self._alarm, self._alarm_at = self.loop.call_at(when, self._ring), when

    def _ring(self) -> None:
        self._alarm, self._alarm_at = None, inf
        try:
            self._timers.run_due()
        finally:
            self._ring_by(self._timers.earliest())

    def post(self, callback: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(callback)


class StreamLink(Link, asyncio.Protocol):
    def __init__(self, reactor: AsyncReactor, servers: Servers, endpoint: Endpoint) -> None:
        super().__init__(servers, endpoint)
        self._reactor = reactor
        self._writer: asyncio.StreamWriter | None = None
        self._task: asyncio.Task[None] | None = None
        self._output: list[bytes] = []
        if reactor.is_closed:
            self.refused(DISCONNECTED)
        else:
            reactor.links.add(self)
            self._start_connecting()

    def _start_connecting(self) -> None:
        self._task = self._reactor.loop.create_task(self._connect())
        self._task.add_done_callback(self._connecting_ended)
        self._reactor.connecting.add(self._task)

    def _connecting_ended(self, task: asyncio.Task[None]) -> None:
        self._reactor.connecting.discard(task)
        self._task = None
        if self.state is not State.OPENING:
            return
        # A program that ends cancels all tasks, but its locks still have to be released.
        if task.cancelled() and self.is_needed:
            self._start_connecting()
        else:
            self.close()

    async def _connect(self) -> None:
        try:
            self._writer, run_id = await self.connect()
        except Exception as error:  # a credential provider can raise anything
            self.refused(self.endpoint.client.failure_for(error))
            return
        if self.state is State.CLOSED or self._writer.is_closing():
            self.close()
        else:
            self._writer.transport.set_protocol(self)
            self.opened(run_id)

    def connection_lost(self, exc: Exception | None) -> None:
        self._writer = None
        self.close()

    def _write(self, data: bytes) -> None:
        """A lone request leaves at once. Those behind it share a write."""
        self._output.append(data)
        if len(self.pending) == 1:
            self._flush()
        elif len(self._output) == 1:
            self._reactor.loop.call_soon(self._flush)

    def _flush(self) -> None:
        if self._writer and not self._writer.is_closing():
            self._writer.write(b"".join(self._output))
        self._output.clear()

    def _has_input(self) -> bool:
        if not self._writer or self._writer.is_closing():
            return False
        return bool(host.ready([self._writer.get_extra_info("socket").fileno()], [], 0))

    def _tcp_socket(self) -> tcp.Socket | None:
        return self._writer.get_extra_info("socket") if self._writer and not self._writer.is_closing() else None

    def _disconnect(self) -> None:
        self._reactor.links.discard(self)
        if self._reactor.loop.is_closed():
            return
        if self._writer:
            if self.pending:
                self._set_retransmits(False)  # a forked child may keep the socket open
            self._writer.transport.abort()
        elif self._task:
            self._task.cancel()


class AsyncDriver(Driver):
    def __init__(self, router: Router, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(router, WAITING_CONNECTIONS)
        self._loop, self._pacer, self._arrivals = loop, Pacer(loop), Pacer(loop, ARRIVALS_AT_ONCE)

    @property
    def _crowd(self) -> int:
        return len(self._waiters) + self._arrivals.waiting

    def arrive(self) -> Awaitable[None] | None:
        return None if self._is_full else self._arrivals.turn()  # a refusal does not wait

    def _pace(self) -> Awaitable[None] | None:
        return self._pacer.turn()

    def _was_stalled_since(self, time: float) -> bool:
        return self._crowd > STALLING_CROWD or max(self._pacer.stalled_at, self._arrivals.stalled_at) > time

    async def run(self, procedure: Procedure[T], may_block: bool = False) -> T:
        result: asyncio.Future[T] = self._loop.create_future()
        job: Job[None] = Job(self.background)
        try:
            job.start(reporting(procedure, partial(_settle, result)))
            return await result
        finally:
            job.cancel()

    run_shared = run

    async def finish(self, procedure: Procedure[T]) -> T:
        # Cancelling the task cancels the future that it awaits, so there are two.
        result: asyncio.Future[T] = self._loop.create_future()
        ended: asyncio.Future[None] = self._loop.create_future()

        def report(outcome: T | Exception) -> None:
            _settle(result, outcome)
            _settle(ended, None)

        self.background.start(reporting(procedure, report))
        try:
            return await result
        except asyncio.CancelledError:
            await ended
            raise

    run_with_renewals = finish

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait_at(self, queues: LocalQueues, waiter: object, key: Hashable, deadline: float) -> None:
        inside: asyncio.Future[None] = self._loop.create_future()
        if not queues.enter(waiter, key, partial(_settle, inside, None)):
            with suppress(TimeoutError):
                async with asyncio.timeout(None if deadline == inf else deadline - clock.now()):
                    await inside

    def notifier(self) -> Callable[[Callable[[], object]], object]:
        return partial(self._loop.call_soon, context=copy_context())

    async def close(self) -> None:
        self.background.close_idle()
        await asyncio.sleep(0)  # sockets close in the next turn of the loop


class AsyncDrivers(Drivers):
    def current(self) -> Driver:
        reactor = AsyncReactor.current()
        if (driver := reactor.drivers.get(self)) is None:
            driver = reactor.drivers[self] = AsyncDriver(self.new_router(self.servers, reactor, None), reactor.loop)
        return driver


def _settle(future: asyncio.Future[T], outcome: T | Exception) -> None:
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
