"""Warns of failing servers. This sends no request, and has no timer. Time is an argument.

An acquire that fails gets a warning, because programs take any `LockError` for a held lock. So does a quorum's server
that keeps failing: locks survive one such server, so nothing else tells that the next failure would end them.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from math import inf

from ...protocol.attempt import Attempt
from ...protocol.messages import Cause, Failure, Failures, fields
from ...protocol.terms import reason
from .. import log

WARNS_AFTER = 5.0
"""Seconds. A restart takes less."""
LONGEST_GAP = 15.0
"""Seconds without a request. After more, the server may have worked meanwhile, so the time counts anew."""
MOST_GAPS = 1
"""A client that seldom asks is warned all the same, when it finds the server failing for the third time in a row."""

ASKS_FOR_LEASE = (b"LOCK.ACQUIRE", b"LOCK.EXTEND")
ABOUT_ONE_LOCK = ("WRONGTYPE", "QUEUEFULL", "LOCKLOST", "ERR ttl-ms", "ERR MINTOKEN", "ERR unexpected argument")
ECHO = ", with args beginning with"
"""A server repeats the arguments of a command that it does not know, and a password may be among them."""

REMINDS_AFTER = 600.0
"""Seconds between two warnings of failed acquires with the same cause."""
MOST_CAUSES = 1000
"""Beyond this number, the causes are forgotten."""

_reminders: dict[Hashable, tuple[float, Iterator[bool]]] = {}
"""By cause, for the whole process: a program may make a `Lockfence` for each job. Only one thread gets the item."""


def warn_of_acquire(lock: str, servers: Sequence[str], failures: Failures, now: float, goes_on: bool = False) -> None:
    """At the first failure, because a job may try only once."""
    are_due = [_is_due((servers[server], _kind(failure)), now) for server, failure in failures.items()]
    if any(are_due):
        causes = "; ".join(f"{servers[server]}: {_for_log(failure)}" for server, failure in failures.items())
        so_far = " so far, and the library keeps trying" if goes_on else ""
        log.warn_soon("lockfence: %s could not be acquired%s: %s", lock, so_far, causes)


def warn_of_wait(lock: str, attempt: Attempt, now: float) -> None:
    if attempt.failing_for(now) >= WARNS_AFTER:
        warn_of_acquire(lock, attempt.terms.server_names, attempt.failures, now, goes_on=True)


def _is_due(cause: Hashable, now: float) -> bool:
    """It has no mutex, because a signal handler may acquire a lock too."""
    if len(_reminders) >= MOST_CAUSES and cause not in _reminders:
        _reminders.clear()
    due, turn = _reminders.setdefault(cause, (now, iter([True])))
    if now < due or not next(turn, False):
        return False
    _reminders[cause] = (now + REMINDS_AFTER, iter([True]))
    return True


def _kind(failure: Failure) -> object:
    """ERR has many meanings, which its next word tells apart. The rest of a reply may name the lock."""
    if failure.code == "ERR":
        return tuple(failure.text.split()[:2])
    return failure.code or (failure.cause, type(failure.error))


def _for_log(failure: Failure) -> str:
    text = reason(failure).partition(ECHO)[0]
    return text if text.isprintable() else repr(text)[1:-1]


class Outage:
    is_refusal = False  # the server answers, but refuses locks
    is_reported = False

    def __init__(self, since: float) -> None:
        self.since = self._latest = since
        self._gaps = 0
        self.warnings = iter([True])  # only one thread gets the item

    def add(self, start: float, end: float) -> None:
        if start > self._latest + LONGEST_GAP:
            self.since = start
            self._gaps += 1
        self._latest = max(self._latest, end)

    @property
    def has_lasted(self) -> bool:
        return self._latest >= self.since + WARNS_AFTER or self._gaps > MOST_GAPS

    def ends_with(self, command: bytes, reply: object) -> bool:
        """A server that refuses locks, as in a quarantine, still answers checks and releases."""
        if self.is_refusal:
            return command in ASKS_FOR_LEASE and _shows_lease(reply)
        return _shows_lease(reply) or not self.is_reported


class Outages:
    """All threads share it. One may read a reply long after its arrival, so the time of the request counts."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self._names = names
        self._current: dict[int, Outage] = {}
        self._worked = [-inf] * len(names)

    def note(self, server: int, command: bytes, reply: object, asked: float, lasted: float = 0.0) -> None:
        """`lasted`: for how long the request is known to have failed."""
        if isinstance(reply, Failure) and _is_of_server(command, reply):
            if asked >= self._worked[server]:
                self._note_failure(server, reply, asked, asked + lasted)
            return
        if outage := self._current.get(server):
            if asked < outage.since or not outage.ends_with(command, reply):
                return
            if self._current.pop(server, None) and outage.is_reported:
                log.warn_soon("lockfence: the quorum's server %s is back", self._names[server])
        self._worked[server] = max(self._worked[server], asked)

    def _note_failure(self, server: int, failure: Failure, start: float, end: float) -> None:
        outage = self._current.setdefault(server, Outage(start))
        outage.add(start, end)
        outage.is_refusal = failure.code is not None
        if outage.has_lasted and next(outage.warnings, False):
            outage.is_reported = True
            cause = _for_log(failure)
            log.warn_soon("lockfence: the quorum's server %s keeps failing: %s", self._names[server], cause)


def _is_of_server(command: bytes, failure: Failure) -> bool:
    if failure.code is None:
        return failure.cause is not Cause.SECOND_VOTE
    # A user may lack the permission for checks, and locks still work.
    return command in ASKS_FOR_LEASE and not failure.text.startswith(ABOUT_ONE_LOCK)


def _shows_lease(reply: object) -> bool:
    if isinstance(reply, int):
        return reply > 0
    state = fields(reply)
    return bool(state.get(b"granted") or state.get(b"owner"))
