"""Closes the connections that a burst has left behind. Many such clients would fill the server's `maxclients`."""

from __future__ import annotations

from collections.abc import Callable
from weakref import WeakMethod

from .. import clock
from .link import Reactor

IDLE_FOR = 20.0
"""Seconds."""


class Sweeper:
    """Has a timer only while there are spare connections, and does not keep their owner alive."""

    def __init__(self, reactor: Reactor, close_unused_since: Callable[[float], bool]) -> None:
        """That method returns whether spare connections are left."""
        self._reactor, self._close_unused_since = reactor, WeakMethod(close_unused_since)
        self.is_due = False

    def start(self) -> None:
        """On the reactor's thread."""
        if not self.is_due:
            self.is_due = True
            self._reactor.call_at(clock.now() + IDLE_FOR, self._sweep)

    def _sweep(self) -> None:
        self.is_due = False
        close_unused_since = self._close_unused_since()
        if close_unused_since and close_unused_since(clock.now() - IDLE_FOR):
            self.start()
