"""Compares what a test has measured with what the manual promises, and keeps the figures for the summary."""

from collections.abc import Callable, Mapping
from typing import Any

# In seconds.
FOLLOW_WITHIN = 2  # from a promotion until a library uses only the new primary
NOTICE_WITHIN = 2  # from a break until the holder knows; libraries look for a loss once a second
BACK_WITHIN = 3  # from the end of a partition until a library works again
FORGOTTEN_AFTER = 5  # from the vanishing of a waiter until it delays no other waiter


class Bounds:
    """A test goes on after a miss, so that one run shows all of them. `verify` ends it."""

    def __init__(self, record: Callable[[str, str], None]) -> None:
        self._record = record
        self._misses: list[str] = []

    def at_most(self, limit: float, what: str, measured: Mapping[Any, float]) -> None:
        self._compare(f"{what} (at most {limit:g})", measured, lambda value: value <= limit)

    def at_least(self, limit: float, what: str, measured: Mapping[Any, float]) -> None:
        self._compare(f"{what} (at least {limit:.3g})", measured, lambda value: value >= limit)

    def verify(self) -> None:
        assert not self._misses, "\n".join(self._misses)

    def _compare(self, title: str, measured: Mapping[Any, float], is_kept: Callable[[float], bool]) -> None:
        self._record(title, _listed(measured))
        if missed := {subject: value for subject, value in measured.items() if not is_kept(value)}:
            self._misses.append(f"{title}: {_listed(missed)}")


def _listed(measured: Mapping[Any, float]) -> str:
    return ", ".join(f"{getattr(subject, 'library', subject)} {value:.3g}" for subject, value in measured.items())
