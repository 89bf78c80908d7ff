"""`if lock.owned(): lock.release()` skips the release in an outage, and the lock would be renewed for ever.

A use normally keeps its lock object alive, because a program may drop that object and hold the lock until it exits.
After such a guard has failed, the use lets go of the object, and a tether tells it when the program has done so too.
"""

from __future__ import annotations

from functools import partial
from weakref import WeakMethod, ref

from .errors import LockLost
from .options import OnLost
from .use import Use


class Tether:
    """Only lock objects refer to it. It keeps `on_lost` in place of the use, since that may refer to the object."""

    def __init__(self, use: Use, on_lost: OnLost | None) -> None:
        self.use, self._on_lost = use, on_lost

    def loosen(self, tell: OnLost) -> None:
        """`tell` is a method of the lock object. It also cancels a block whose `acquire` ran in another task."""
        self.use.tell = partial(_tell_through, ref(self), WeakMethod(tell))

    def __del__(self) -> None:
        """It may run on any thread, under any mutex, after a fork or at exit, so it only leaves a note."""
        self.use.tell = self._on_lost or _ignore
        self.use.was_dropped = True


def _tell_through(reference: ref[Tether], method: WeakMethod[OnLost], reason: LockLost) -> None:
    if tell := method():
        tell(reason)
    elif (tether := reference()) and tether._on_lost:  # the program has kept only some members of a group
        tether._on_lost(reason)


def _ignore(reason: LockLost) -> None:
    pass
