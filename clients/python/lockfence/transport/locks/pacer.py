"""Spreads the requests of a crowd of tasks over the turns of their event loop.

A loop reads replies and renews locks only between its turns. If thousands of waiters sent their requests in one turn,
those would time out on a healthy server.
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf

from ...protocol.messages import STALL
from .. import clock

PER_TURN = 200


class Pacer:
    """First come, first served. Without a crowd, one in `at_once` callers loses a turn of the loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, at_once: int = PER_TURN) -> None:
        self._loop, self._room, self._at_once = loop, at_once, at_once
        self.stalled_at = -inf  # the end of the latest turn that a crowd has made too long
        self._line: deque[asyncio.Future[None]] = deque()

    @property
    def waiting(self) -> int:
        return len(self._line)

    def turn(self) -> asyncio.Future[None] | None:
        """None if the caller may go on at once."""
        if self._room:
            self._room -= 1
            return None
        if not self._line:
            self._loop.call_soon(self._admit, clock.now())
        self._line.append(self._loop.create_future())
        return self._line[-1]

    def _admit(self, last_turn: float) -> None:
        if clock.now() > last_turn + STALL:
            self.stalled_at = clock.now()
        for _ in range(min(len(self._line), PER_TURN)):
            if not (waiter := self._line.popleft()).done():
                waiter.set_result(None)
        if self._line:
            self._loop.call_soon(self._admit, clock.now())
        else:
            self._loop.call_soon(self._open)  # after those that were just admitted

    def _open(self) -> None:
        if not self._line:
            self._room = self._at_once
