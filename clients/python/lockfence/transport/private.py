"""Private names of a driver can change in any release. What relies on one must not fail in silence."""

from __future__ import annotations

from functools import cache
from typing import Any

from . import log


def attribute(target: object, name: str, default: Any, consequence: str) -> Any:
    """For a name without which the library can go on."""
    if hasattr(target, name):
        return getattr(target, name)
    warn_once(f"your driver's {type(target).__name__} has no {name}, so {consequence}")
    return default


@cache
def warn_once(problem: str) -> None:
    log.warn("lockfence: %s. Upgrade lockfence, or use a version of the driver that it was tested with", problem)


def is_mock(target: object) -> bool:
    """A program's test may have patched any part of its client."""
    return hasattr(target, "mock_calls")
