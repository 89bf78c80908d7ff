"""Waiting within one process, first come, first served."""

from __future__ import annotations

from _thread import RLock
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any


class LocalQueues:
    """For each key, lets `capacity` waiters in at a time.

    A signal handler may raise at any point. So `leave` is right in every state, and can be repeated.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._mutex = RLock()  # a signal handler may use locks, too
        self._inside: dict[Hashable, set[object]] = {}
        self._waiting: dict[Hashable, OrderedDict[object, Callable[[], object]]] = {}

    def enter(self, waiter: object, key: Hashable = None, wake: Callable[[], object] | None = None) -> bool:
        """Returns whether the waiter is inside. Otherwise it joins the line if it has a `wake` to be called."""
        with self._mutex:
            inside = self._inside.setdefault(key, set())
            if len(inside) < self._capacity:
                inside.add(waiter)
            elif wake and waiter not in inside:
                self._waiting.setdefault(key, OrderedDict())[waiter] = wake
            return waiter in inside

    def length(self, key: Hashable) -> int:
        """Of the line. Those inside do not count."""
        return len(self._waiting.get(key, ()))

    def leave(self, waiter: object, key: Hashable = None, rank: Callable[[Any], Any] | None = None) -> None:
        """With `rank`, the waiter for which that is highest goes next."""
        with self._mutex:
            inside = self._inside.get(key)
            if inside is None:
                return
            inside.discard(waiter)
            if waiting := self._waiting.get(key):
                waiting.pop(waiter, None)
                while waiting and len(inside) < self._capacity:
                    first = max(waiting, key=rank) if rank else next(iter(waiting))
                    waiting[first]()
                    inside.add(first)
                    del waiting[first]
            if not inside and key is not None:
                self._waiting.pop(key, None)
                self._inside.pop(key, None)
