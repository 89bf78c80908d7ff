"""Takes requests to the table in place of a connection."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from ..transport import clock
from ..transport.locks.aio import AsyncReactor
from ..transport.locks.blocking import renewal_loop
from ..transport.locks.link import Link, Reactor
from ..transport.locks.quorum import Servers
from ..transport.locks.router import Call, Router
from ..transport.locks.timers import Timer
from ..transport.locks.voter import Endpoint
from .table import Table, number_after

POLL_INTERVAL = 0.002
"""Seconds. A waiter keeps its place in the table, and asks again."""
ALL_REPLICAS = 2**31


class RealTime:
    """An event loop whose timers also run under freezegun, as those of a server do."""

    def __init__(self, reactor: Reactor) -> None:
        self.post = reactor.post

    def open(self, servers: Servers, endpoint: Endpoint) -> Link:
        raise NotImplementedError("the fake has no connections")

    def call_at(self, time: float, callback: Callable[[], object]) -> Timer:
        timer = Timer(callback)
        ring = partial(self.post, lambda: timer.callback and timer.callback())
        if time <= clock.now():
            ring()
        else:
            renewal_loop().post(partial(renewal_loop().call_at, time, lambda: timer.callback and ring()))
        return timer


class TableRouter(Router):
    def __init__(self, table: Table, servers: Servers, reactor: Reactor, background: Router | None) -> None:
        super().__init__(servers, RealTime(reactor) if isinstance(reactor, AsyncReactor) else reactor, background)
        self._table = table
        servers.were_reached = True

    def route(self, call: Call) -> None:
        now, wait_ms = clock.now(), number_after(b"WAIT", call.command.words[4:])
        end = now if wait_ms is None else now + (wait_ms / 1000 or inf)
        call.is_sent = True
        self.reactor.call_at(now, partial(self._ask, call, end))  # as a real request does, it lets other tasks run

    def _ask(self, call: Call, end: float) -> None:
        if not call.is_wanted:
            return
        reply, now = self._table.answer(call.command.words), clock.now()
        if isinstance(reply, list) and now < end:
            self.reactor.call_at(now + POLL_INTERVAL, partial(self._ask, call, end))
        else:
            call.finish([reply, ALL_REPLICAS] if call.command.then else reply)
