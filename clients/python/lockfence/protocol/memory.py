"""What a client remembers from one attempt to the next. Threads share it; each update is one step."""

from __future__ import annotations

from collections.abc import Container
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")

QUEUE_KNOWN_FOR = 1.0
"""Seconds. Without this, each holder's next round would take the other servers away from the head. On a single server,
each wait for a busy lock would begin with a useless try."""
MOST_ENTRIES = 1024


class Memory:
    def __init__(self) -> None:
        self.highest_token = 0
        self._queues: dict[bytes, tuple[int, float]] = {}  # by lock: the queue server, and until when
        self._strays: dict[tuple[bytes, int], bytes] = {}  # by lock and server: the owner

    def queue_server(self, lock: bytes, now: float) -> int | None:
        known = self._queues.get(lock)
        return known[0] if known and now < known[1] else None

    def note_queue(self, lock: bytes, server: int, now: float, late: Container[int]) -> None:
        """If the last queue server is `late`, the others may still wait there. The next wait then looks again."""
        last = self._queues.get(lock)
        if last and last[0] in late:
            self.forget_queue(lock)
        else:
            _put(self._queues, lock, (server, now + QUEUE_KNOWN_FOR))

    def forget_queue(self, lock: bytes) -> None:
        self._queues.pop(lock, None)

    def is_stray(self, lock: bytes, server: int, owner: bytes | None) -> bool:
        return owner is not None and self._strays.get((lock, server)) == owner

    def note_stray(self, lock: bytes, server: int, owner: bytes) -> None:
        _put(self._strays, (lock, server), owner)


def _put(entries: dict[K, V], key: K, value: V) -> None:
    if len(entries) >= MOST_ENTRIES:
        entries.clear()  # forgetting costs only time
    entries[key] = value
