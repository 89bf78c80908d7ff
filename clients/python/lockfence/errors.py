"""The errors of locks. All are subclasses of redis-py's `LockError`."""

from __future__ import annotations

from redis.exceptions import ConnectionError, LockError, LockNotOwnedError

from .protocol.messages import Failures
from .protocol.terms import Terms


class LockHeld(LockError):
    """Another client holds the lock. Try again later, or wait longer."""


class LockLost(LockNotOwnedError):
    """The lock is no longer yours. Stop working: another client may have begun."""


class Fenced(LockNotOwnedError):
    """The server rejected a write because its token is out of date. Nothing was changed. Stop working."""


class NoQuorum(LockError, ConnectionError):
    """The server, or a majority of several, did not answer or refused the request."""


class LostAndFenced(LockLost, Fenced):
    """A write was not even sent, because the lock is lost. A moment earlier the server would have rejected it."""


def as_text(name: object) -> str:
    """A lock's name, which redis-py also takes as bytes or as a number."""
    if isinstance(name, bytes | bytearray | memoryview):
        return bytes(name).decode(errors="backslashreplace")
    return str.__str__(name) if isinstance(name, str) else str(name)  # of an enum, redis-py sends the value


def about(name: object) -> str:
    """A lock for messages, with control characters escaped."""
    text = as_text(name)
    return f'lock "{text if text.isprintable() else repr(text)[1:-1]}"'


def no_quorum(name: str, verb: str, terms: Terms, failures: Failures) -> NoQuorum:
    error = NoQuorum(f"{about(name)} could not be {verb}: {terms.explain(failures)}", name)
    error.__cause__ = next((failure.error for failure in failures.values() if failure.error), None)
    return error
