"""Gives records to the program's handlers on a thread of their own.

A handler blocks while its output is full. On the renewal thread or an event loop, that would cost all locks.
With gevent it is a greenlet of the program, because a handler's locks and sockets fail on another thread.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import sys
import traceback
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import cache, partial

from . import clock, host

PATIENCE = 0.25
"""Seconds. Nobody waits for a log that is further behind than this."""
MOST_QUEUED = 1000
"""Further records are dropped."""
POLL_INTERVAL = 0.001
"""Seconds."""

_logger = logging.getLogger("lockfence")


def prepare() -> None:
    """Call it on the program's thread, before the renewal thread can log."""
    _queue_of(os.getpid())


def warn(message: str, *arguments: object) -> None:
    """For a mistake that is reported once. Unless the log has stalled, it has the record when this returns."""
    _log(logging.WARNING, message, arguments)
    flush()


def warn_caller(message: str, *arguments: object) -> None:
    """For a wrong argument. Handlers may need the caller's thread, and get it unless its event loop may renew locks."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        _logger.warning(message, *arguments, stacklevel=2)
    else:
        _log(logging.WARNING, message, arguments)
        flush()


def warn_soon(message: str, *arguments: object) -> None:
    """Never waits."""
    _log(logging.WARNING, message, arguments)


def exception_soon(message: str) -> None:
    _log(logging.ERROR, message, (), has_traceback=True)


@atexit.register
def flush() -> None:
    _queue_of(os.getpid()).wait()


async def catch_up(sleep: Callable[[float], Awaitable[None]]) -> None:
    """As `flush`, but an event loop goes on meanwhile."""
    queue, end = _queue_of(os.getpid()), clock.now() + PATIENCE
    while queue.patience_left() > 0 and clock.now() < end:
        await sleep(POLL_INTERVAL)


def _log(level: int, message: str, arguments: tuple[object, ...], has_traceback: bool = False) -> None:
    if _logger.isEnabledFor(level):
        file, line, function, _ = _logger.findCaller(stacklevel=3)
        error = sys.exc_info() if has_traceback else None
        parts = (_logger.name, level, file, line, message, arguments, error, function)
        try:
            record = _logger.makeRecord(*parts)
        except Exception:  # the program's record factory may need a context that the renewal thread lacks
            record = logging.LogRecord(*parts)
        _queue_of(os.getpid()).add(partial(copy_context().run, _logger.handle, record))


class _Queue:
    """Its thread lives only while there is work. It has no mutex, because a signal handler may log too."""

    def __init__(self) -> None:
        self._work: deque[tuple[float, host.Callback]] = deque()  # each stays until it is done
        self._turn = [True]  # only one thread gets the item
        self._start = host.starter()

    def add(self, work: host.Callback) -> None:
        if len(self._work) < MOST_QUEUED:
            self._work.append((clock.now(), work))
        if self._turn:
            try:
                self._start(self._run)
            except RuntimeError:  # there are no more threads, as in an exit handler
                self._run()

    def patience_left(self) -> float:
        try:
            queued, _ = self._work[0]
        except IndexError:  # all is done
            return 0.0
        return queued + PATIENCE - clock.now()

    def wait(self) -> None:
        if (seconds := self.patience_left()) > 0:
            done = host.Flag()
            self.add(done.set)
            done.wait(seconds)

    def _run(self) -> None:
        with suppress(IndexError):  # another thread has the turn
            while self._work and self._turn.pop():
                try:
                    self._do_first()
                finally:
                    self._turn.append(True)

    def _do_first(self) -> None:
        if not self._work:
            return
        _, work = self._work[0]
        try:
            work()
        except Exception:  # from one of the program's filters
            traceback.print_exc()
        finally:
            self._work.popleft()


@cache
def _queue_of(pid: int) -> _Queue:
    """A forked child lacks its parent's thread."""
    return _Queue()
