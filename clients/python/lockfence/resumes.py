"""The new owners of resumes whose outcome is unknown. Only under the same owner can a retry find that it has won."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from .protocol.detached import Detached
from .protocol.terms import LONG_TIMEOUT, OWNER_RANDOM_BYTES, owner_of
from .transport import clock

MOST_REMEMBERED = 10_000
"""To forget an owner costs the retry its lock, which then expires."""

_in_doubt: dict[tuple[int, bytes, bytes], tuple[bytes, float]] = {}
"""By process, lock and detached owner: the new owner, and when its lease has ended. The oldest is first."""


@contextmanager
def new_owner(detached: Detached, holder: bytes) -> Iterator[bytes]:
    """An exception leaves the owner to the next resume of this string. No two resumes have it at the same time."""
    key = (os.getpid(), detached.name, detached.owner)
    earlier = _in_doubt.pop(key, None)
    owner = earlier[0] if earlier else owner_of(holder, os.urandom(OWNER_RANDOM_BYTES))
    try:
        yield owner
    except BaseException:
        now = clock.now()
        _forget_oldest(now)
        # A stalled server may run the request up to one TTL from now, and the lease then lasts another.
        # The margin is for a short TTL: a lease that was extended before `detach` outlasts a longer stall.
        _in_doubt.setdefault(key, (owner, now + 2 * detached.ttl_ms / 1000 + LONG_TIMEOUT))
        raise


def _forget_oldest(now: float) -> None:
    """It has no mutex, because a signal handler may resume a lock too."""
    for key, (_, end) in _in_doubt.copy().items():
        if now < end and len(_in_doubt) < MOST_REMEMBERED:
            return
        _in_doubt.pop(key, None)
