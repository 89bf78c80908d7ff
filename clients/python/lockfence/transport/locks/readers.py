"""The local queue of each lock, in which readers, or the waiters of a semaphore, can ask together.

After a reader's grant, some more readers are invited to ask without waiting. The server refuses that if anybody is
in its queue, so they pass no writer in another process. They keep their positions here until they are granted.

A semaphore's grant invites as many waiters as it reports free slots. Each keeps its slot only once all before it have
left the queue, and gives it back if one of them is refused. Otherwise later waiters could take every slot, and a
program that uses their results in order would deadlock.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import islice, takewhile
from typing import Any

from ...protocol.attempt import Attempt
from ...protocol.terms import Terms
from ..local_queue import LocalQueues

Entry = tuple[Attempt, Callable[[], object]]
"""A waiter in line, and the function that wakes it."""

AFTER_HEAD = 1
"""A writer may be next after the head, so one reader finds out."""
AFTER_INVITED = 16
"""A grant without waiting shows that nobody is queued. This also bounds the refusals that one grant can cause."""
WINDOW = 256
"""Only this many positions are looked at, so that a grant costs the same in a queue of any length."""


class LockQueues(LocalQueues):
    """By lock. Only the head, which is the waiter inside, joins the server's queue."""

    def __init__(self) -> None:
        super().__init__(1)

    def enter(self, waiter: Any, key: Hashable = None, wake: Callable[[], object] | None = None) -> bool:
        with self._mutex:
            has_news = not waiter.is_invited if waiter.has_early_slot else waiter.is_invited
            if wake and has_news:  # just now, through its previous `wake`
                wake()
            return super().enter(waiter, key, wake)

    def leave(self, waiter: object, key: Hashable = None, rank: Callable[[Any], Any] | None = None) -> None:
        """Nobody is moved ahead of a semaphore's invited waiters, who would then hold their slots in vain."""
        with self._mutex:
            if rank and any(first.is_invited and first.terms.mode.limit for first, _ in self._front(key, 1)):
                rank = None
            super().leave(waiter, key, rank)

    def may_queue_at_server(self, waiter: Attempt) -> bool:
        """Even the head follows its invitation first: that needs no connection of its own, and ends soon."""
        return self.enter(waiter, waiter.terms.name) and not waiter.is_invited

    def has_head(self, name: bytes) -> bool:
        return bool(self._inside.get(name))

    def invite_readers(self, granted: Terms, most: int) -> None:
        """After a reader with these terms has been granted and has left."""
        with self._mutex:
            heads: list[Any] = list(self._inside.get(granted.name, ()))
            if all(head.terms.mode == granted.mode for head in heads):
                _invite(self._alike(granted, WINDOW), most)

    def invite_to_slots(self, granted: Attempt) -> None:
        """Before the granted waiter leaves, so that the next head knows. Those invited are always the first in line."""
        with self._mutex:
            if granted in self._inside.get(granted.terms.name, ()):
                line = list(self._alike(granted.terms, min(granted.free_slots, WINDOW)))
                if len(line) > 1:
                    _invite(line, AFTER_INVITED)

    def withdraw(self, waiter: Attempt) -> None:
        """Ends the invitation of a waiter that stays in the queue. For a semaphore, it ends all later ones too."""
        with self._mutex:
            waiter.is_invited = False
            if waiter.terms.mode.limit is None:
                return
            is_behind = waiter in self._inside.get(waiter.terms.name, ())
            for other, wake in self._alike(waiter.terms, WINDOW):
                if is_behind and other.is_invited:
                    other.is_invited = False
                    wake()
                is_behind = is_behind or other is waiter

    def _alike(self, terms: Terms, most: int) -> Iterator[Entry]:
        """Those at the front with this mode. Nobody passes a waiter that has another mode or must ask alone."""
        front = self._front(terms.name, most)
        return takewhile(lambda entry: entry[0].terms.mode == terms.mode and not entry[0].terms.asks_alone, front)

    def _front(self, key: Hashable, most: int) -> list[Entry]:
        """A copy, because a signal handler may use this lock too."""
        waiting: Any = self._waiting.get(key, {})
        return list(islice(waiting.items(), most))


def _invite(line: Iterable[Entry], most: int) -> None:
    for waiter, wake in islice((entry for entry in line if not entry[0].is_invited), most):
        waiter.is_invited = True
        wake()
