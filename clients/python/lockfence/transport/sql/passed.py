"""The fences that a SQLAlchemy connection has passed in its open transaction. What is read behind them is not stale."""

from __future__ import annotations

import sys
from collections.abc import Hashable
from typing import Any
from weakref import WeakKeyDictionary


class Passed:
    """Only events tell a savepoint that was released, whose fences still hold, from one that was rolled back."""

    def __init__(self, connection: Any) -> None:
        self.fences: frozenset[Hashable] = frozenset()
        self._at_savepoints: list[frozenset[Hashable]] = []
        listen = sys.modules["sqlalchemy"].event.listen
        listen(connection, "begin", self._begin)
        listen(connection, "begin_twophase", self._begin)
        listen(connection, "savepoint", self._save)
        listen(connection, "release_savepoint", self._release)
        listen(connection, "rollback_savepoint", self._roll_back)

    def _begin(self, *event: object) -> None:
        self.fences, self._at_savepoints = frozenset(), []

    def _save(self, *event: object) -> None:
        self._at_savepoints.append(self.fences)

    def _release(self, *event: object) -> None:
        if self._at_savepoints:
            self._at_savepoints.pop()

    def _roll_back(self, *event: object) -> None:
        """An unknown savepoint is older than the first fence."""
        self.fences = self._at_savepoints.pop() if self._at_savepoints else frozenset()


_by_connection: WeakKeyDictionary[Any, Passed] = WeakKeyDictionary()


def passed_by(connection: Any) -> Passed:
    if connection not in _by_connection:
        _by_connection[connection] = Passed(connection)
    return _by_connection[connection]
