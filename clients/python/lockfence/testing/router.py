"""Takes requests to the table in place of a connection."""

from __future__ import annotations

from functools import partial
from math import inf

from ..protocol.messages import Channel
from ..transport import clock
from ..transport.link import Reactor
from ..transport.router import Call, Router
from ..transport.servers import Servers
from .table import Table

POLL_INTERVAL = 0.002
"""Seconds. A waiter keeps its place in the table, and asks again."""
ALL_REPLICAS = 2**31


class TableRouter(Router):
    def __init__(self, table: Table, servers: Servers, reactor: Reactor, background: Router | None) -> None:
        super().__init__(servers, reactor, background)
        self._table = table
        servers.were_reached = True

    def route(self, call: Call) -> None:
        now, command = clock.now(), call.command
        end = now + (int(command.words[-1]) / 1000 or inf) if command.channel is Channel.WAITING else now
        call.is_sent = True
        self.reactor.call_at(now, partial(self._ask, call, end))  # as a real request does, it lets other tasks run

    def _ask(self, call: Call, end: float) -> None:
        if not call.is_wanted:
            return
        reply, now = self._table.answer(call.command.words + call.command.keep), clock.now()
        if reply is None and now < end:
            self.reactor.call_at(now + POLL_INTERVAL, partial(self._ask, call, end))
        else:
            call.finish([reply, ALL_REPLICAS] if call.command.then else reply)
