"""The timers of one reactor. Each request sets one, and nearly all are cancelled, so both must be cheap."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from math import inf

from .. import clock

TIMERS_PER_TURN = 1000
"""With more work than time, requests must still be sent and answers read."""


class Timer:
    __slots__ = ("callback",)

    def __init__(self, callback: Callable[[], object]) -> None:
        self.callback: Callable[[], object] | None = callback

    def cancel(self) -> None:
        self.callback = None


class Timers:
    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Timer]] = []
        self._order = count()

    def add(self, time: float, callback: Callable[[], object]) -> Timer:
        timer = Timer(callback)
        heappush(self._heap, (time, next(self._order), timer))
        return timer

    def earliest(self) -> float:
        """The time of the next one that is not cancelled."""
        heap = self._heap
        while heap and heap[0][2].callback is None:
            heappop(heap)
        return heap[0][0] if heap else inf

    def run_due(self) -> None:
        heap, now, left = self._heap, clock.now(), TIMERS_PER_TURN
        while heap and heap[0][0] <= now and left:
            if callback := heappop(heap)[2].callback:
                left -= 1
                callback()
