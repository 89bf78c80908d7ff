"""How long a caller waits for a lock."""

from __future__ import annotations

from collections.abc import Callable

from .terms import SHORT_TIMEOUT, Terms


class Deadline:
    """`end` is None if the wait has no limit. `is_wanted` can end it early; it is asked about once a second."""

    def __init__(self, started: float, end: float | None, is_wanted: Callable[[], bool] | None = None) -> None:
        self.started, self.end, self.is_wanted = started, end, is_wanted
        self.is_try = end == started

    @property
    def is_called_off(self) -> bool:
        return self.is_wanted is not None and not self.is_wanted()

    def has_time(self, now: float) -> bool:
        return self.end is None or now < self.end

    def left(self, now: float) -> float | None:
        return None if self.end is None else self.end - now

    def within(self, now: float, seconds: float) -> float:
        return seconds if self.end is None else min(seconds, self.end - now)

    def timeout(self, now: float, terms: Terms) -> float:
        """For one request: shorter near the end. A caller that does not wait at all gives the server its full time."""
        return terms.timeout if self.is_try else max(self.within(now, terms.timeout), SHORT_TIMEOUT)
