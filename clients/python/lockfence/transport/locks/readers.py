"""The local queue of each lock, in which readers can ask together.

After a reader's grant, some more readers are invited to ask without waiting. The server refuses that if anybody is
in its queue, so they pass no writer in another process. They keep their positions here until they are granted.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from itertools import islice
from typing import Any

from ...protocol.terms import Terms
from ..local_queue import LocalQueues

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
            if wake and waiter.is_invited:  # just now, through its previous `wake`
                wake()
            return super().enter(waiter, key, wake)

    def has_head(self, name: bytes) -> bool:
        return bool(self._inside.get(name))

    def invite(self, granted: Terms, most: int) -> None:
        """After a waiter with these terms has been granted and has left. Nobody passes a waiter of another mode."""
        mode = granted.mode
        if granted.is_quorum or mode.excludes(mode) or mode.limit is not None:
            return
        with self._mutex:
            # Copies, because a signal handler may use this lock too.
            heads: list[Any] = list(self._inside.get(granted.name, ()))
            line: list[tuple[Any, Callable[[], object]]] = []
            if waiting := self._waiting.get(granted.name):
                line = list(islice(waiting.items(), WINDOW))
            if any(head.terms.mode != mode for head in heads):
                return
            for waiter, wake in line:
                if most == 0 or waiter.terms.mode != mode:
                    return
                if not waiter.is_invited:
                    waiter.is_invited, most = True, most - 1
                    wake()
