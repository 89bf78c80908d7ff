"""`if lock.owned(): lock.release()` skips the release in an outage, and the lock would be renewed for ever.

A use normally keeps its lock object alive, because a program may drop that object and hold the lock until it exits.
After such a guard has failed, the use lets go of the object, and a tether tells it when the program has done so too.

The caller may also acquire the object again, but not under a worker: another thread or task that has relied on the
hold, and would miss the loss and write with the new token. A worker that has not touched the object yet is unknown.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from functools import cache, partial
from traceback import walk_stack
from types import CodeType, FrameType
from weakref import WeakMethod, ref

from .errors import LockLost
from .options import OnLost
from .use import Use, this_thread

POOLS = ("concurrent.futures.thread", "multiprocessing.pool")
"""The modules whose threads outlive their jobs."""


class Tether:
    """Only lock objects refer to it. It keeps `on_lost` in place of the use, since that may refer to the object."""

    def __init__(self, use: Use, on_lost: OnLost | None) -> None:
        self.use, self._on_lost = use, on_lost

    def loosen(self, tell: OnLost) -> None:
        """`tell` is a method of the lock object. It also cancels a block whose `acquire` ran in another task."""
        self.use.tell = partial(_tell_through, ref(self), WeakMethod(tell))

    def __del__(self) -> None:
        """It may run on any thread, under any mutex, after a fork or at exit, so it only leaves a note."""
        self.use.tell = self._on_lost or (lambda reason: None)
        self.use.was_dropped = True


def _tell_through(reference: ref[Tether], method: WeakMethod[OnLost], reason: LockLost) -> None:
    if tell := method():
        tell(reason)
    elif (tether := reference()) and tether._on_lost:  # the program has kept only some members of a group
        tether._on_lost(reason)


def note_worker(use: Use) -> None:
    """The current thread or task relies on this hold. The caller's own thread and `on_lost` do not count."""
    if use.is_block:
        return
    if asyncio._get_running_loop():
        if task := asyncio.current_task():
            use.workers[task] = None
    elif this_thread() not in (use.caller, use.told_in):
        function = _function_of_pool(sys._getframe())
        jobs = _local(threading.local).__dict__.setdefault("jobs", {})
        use.workers[jobs.setdefault(function, _Job(function))] = None


@cache
def _local(kind: type[threading.local]) -> threading.local:
    """gevent may replace the class after this import."""
    return kind()


def has_other_worker(use: Use) -> bool:
    own = asyncio.current_task() if asyncio._get_running_loop() else None
    workers = [reference() for reference in use.workers.keyrefs()]  # a copy, because other threads add to it
    return any(worker and worker is not own and not worker.done() for worker in workers)


class _Job:
    """A thread, or one function in a pool's thread. Only that thread refers to it, so it is freed when that ends."""

    def __init__(self, function: CodeType | None) -> None:
        self._thread_id, self._function = threading.get_ident(), function

    def done(self) -> bool:
        frame = sys._current_frames().get(self._thread_id) if self._function else None  # a greenlet has none
        return frame is not None and all(each.f_code is not self._function for each, _ in walk_stack(frame))


def _function_of_pool(frame: FrameType) -> CodeType | None:
    """The function that a pool is running in this stack, if any. The frame itself would keep the lock object alive."""
    while caller := frame.f_back:
        if caller.f_globals.get("__name__") in POOLS:
            return frame.f_code
        frame = caller
    return None
