"""`if lock.owned(): lock.release()` skips the release if `owned` is interrupted, or finds the lock lost.

A use normally keeps its lock object alive, because a program may drop that object and hold the lock until it exits.
After such a guard has failed, the use lets go of the object, and a tether tells it when the program has done so too.
Otherwise the lock could be renewed for ever.

The caller may also acquire the object again, but not under a worker: another thread or task that has relied on the
hold, and would miss the loss and go on working. A worker that has not touched the object yet is unknown. In a
`ThreadPoolExecutor` the worker is the job, because its thread lives on.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from functools import cache, partial
from inspect import currentframe
from typing import Any
from weakref import WeakMethod, ref

from .errors import LockLost
from .options import OnLost
from .use import Use, this_thread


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
    if use.workers is not None and (asyncio._get_running_loop() or this_thread() not in (use.caller, use.told_in)):
        use.workers[_this_job() or this_worker()] = None


def has_other_worker(use: Use) -> bool:
    if use.workers is None:
        return False
    own = this_worker() if asyncio._get_running_loop() else None
    workers = [reference() for reference in use.workers.keyrefs()]  # a copy, because other threads add to it
    return any(worker and worker is not own and not worker.done() for worker in workers)


def this_worker() -> asyncio.Task[Any] | _Thread:
    """For weak references. A callback of an event loop has no task, and is over at once."""
    if asyncio._get_running_loop():
        return asyncio.current_task() or _Thread()
    thread: _Thread = _local(threading.local).__dict__.setdefault("thread", _Thread())
    return thread


def _this_job() -> Future[Any] | None:
    """The future of the `ThreadPoolExecutor` job that this thread runs. Only the executor's own frame knows it."""
    frame = None if asyncio._get_running_loop() else currentframe()
    while frame and frame.f_code.co_qualname != "_WorkItem.run":
        frame = frame.f_back
    future = getattr(frame.f_locals.get("self"), "future", None) if frame else None
    return future if isinstance(future, Future) else None


@cache
def _local(kind: type[threading.local]) -> threading.local:
    """gevent may replace the class after this import."""
    return kind()


class _Thread:
    """Only its thread refers to it, so it is freed when that ends."""

    def done(self) -> bool:
        return False
