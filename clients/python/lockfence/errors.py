"""The errors of locks. All but `PartlyApplied` are subclasses of redis-py's `LockError`."""

from __future__ import annotations

from functools import cache

from redis.exceptions import ConnectionError, LockError, LockNotOwnedError, RedisError, ResponseError

from .names import about
from .protocol.messages import Failures
from .protocol.terms import Terms


class _Error(RedisError):
    def __repr__(self) -> str:
        """That of redis-py has no message."""
        return f"{type(self).__name__}({str(self)!r})"


class LockHeld(_Error, LockError):
    """Another client holds the lock. Try again later, or wait longer."""


class LockLost(_Error, LockNotOwnedError):
    """The lock is no longer yours. Stop working: another client may have begun."""


class Fenced(_Error, LockNotOwnedError):
    """The server rejected a write because its token is out of date. Nothing was changed. Stop working."""


class NoQuorum(_Error, LockError, ConnectionError):
    """The server, or a majority of several, did not answer or refused the request."""

    _is_final = False  # asking again is of no use


class LostAndFenced(LockLost, Fenced):
    """A write was not even sent, because the lock is lost. A moment earlier the server would have rejected it."""


class PartlyApplied(_Error, ResponseError):
    """A command of a transaction failed, and those before it have run. `command` is its number, from 1."""

    def __init__(self, message: str, command: int) -> None:
        super().__init__(message)
        self.command = command

    def __reduce__(self) -> tuple[type[PartlyApplied], tuple[str, int]]:
        return PartlyApplied, (str(self), self.command)


def partly_applied(error: Exception, command: int) -> PartlyApplied:
    """It is also of the class of `error`, which is what the user's client raises for that command alone."""
    kind: type = type(error)
    return _partly_applied_and(kind)(str(error), command)


@cache
def _partly_applied_and(kind: type) -> type[PartlyApplied]:
    return PartlyApplied if issubclass(PartlyApplied, kind) else type("PartlyApplied", (PartlyApplied, kind), {})


def no_quorum(name: str, verb: str, terms: Terms, failures: Failures) -> NoQuorum:
    error = NoQuorum(f"{about(name)} could not be {verb}: {terms.explain(failures)}", name)
    error.__cause__ = next((failure.error for failure in failures.values() if failure.error), None)
    error._is_final = terms.is_hopeless(failures)
    return error
