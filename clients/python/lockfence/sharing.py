"""Threads or tasks may share one lock object, and none of them must end another's hold by mistake.

That could happen in two ways. A block has released early, and its exit finds another's hold: `Blocks` knows which hold
is whose. Or an acquire has found the object in use, and its `finally` clause releases: `TurnedAway` knows such callers.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager
from dataclasses import dataclass
from weakref import WeakSet

from .tether import this_worker
from .use import Caller, Use


@dataclass(eq=False)
class Block:
    """An open `with` block. If it releases early, another block can open on the same lock object."""

    use: Use
    granted: Use | None  # another one, if the program's wrapper has run `acquire` in another thread or task
    cancellation: asyncio.Timeout | None = None

    def owns(self, use: Use) -> bool:
        """Its own thread or task may have acquired the object again."""
        return use is self.granted or use.belongs_to(self.use.caller)


class Blocks:
    """The `with` blocks of one lock object. Its handles share them, since a handle can end its block too.

    A block calls the public `acquire` and `release`, which programs may wrap. They find it in `entering` and `leaving`.
    """

    __slots__ = ("_mutex", "_open", "entering", "leaving")

    def __init__(self, mutex: AbstractContextManager[object]) -> None:
        self.entering: dict[Caller, Use] = {}
        self.leaving: dict[Caller, Block] = {}
        self._open: list[Block] = []  # the oldest is first
        self._mutex = mutex

    @property
    def latest(self) -> Block:
        return self._open[-1]

    def open(self, use: Use, granted: Use | None) -> None:
        with self._mutex:
            if self._open:
                self._open[:] = self._running()
            self._open.append(Block(use, granted))

    def close(self, caller: Caller) -> Block | None:
        """A pool may end a block on any of its threads. In doubt it is the oldest, so that no hold ends too early."""
        with self._mutex:
            blocks = self._running()
            own = [block for block in blocks if block.use.caller == caller]
            closed = own[-1] if own else next(iter(blocks), None)
            self._open[:] = [block for block in blocks if block is not closed]
            return closed

    def owner_of(self, use: Use | None) -> Block | None:
        """The latest block that owns this use. Without a use, any block counts."""
        return next((block for block in reversed(self._open) if use is None or block.owns(use)), None)

    def _running(self) -> list[Block]:
        return [block for block in self._open if not block.use.was_cut_short()]


class TurnedAway:
    """The threads and tasks whose latest acquire has found the lock object in use."""

    def __init__(self) -> None:
        self._workers: WeakSet[object] = WeakSet()

    def __bool__(self) -> bool:
        return bool(self._workers)

    def add(self, use: Use) -> None:
        self._workers |= _workers_of(use)

    def forget(self, use: Use) -> None:
        self._workers -= _workers_of(use)

    def has_caller(self) -> bool:
        return this_worker() in self._workers

    def forget_caller(self) -> None:
        self._workers.discard(this_worker())


def _workers_of(use: Use) -> set[object]:
    """The thread or task that runs this acquire, and the task that has called it."""
    sponsor = use.sponsor() if use.sponsor else None
    return {this_worker(), sponsor} - {None}
