"""Warns of a quorum's server that keeps failing. This sends no request, and has no timer. Time is an argument.

Locks survive one such server, so nothing else tells that the next failure would end them.
"""

from __future__ import annotations

from math import inf

from ...protocol.messages import Cause, Failure, fields
from ...protocol.terms import reason
from .. import log

WARNS_AFTER = 5.0
"""Seconds. A restart takes less."""
LONGEST_GAP = 15.0
"""Seconds without a request. After more, the server may have worked meanwhile, so the time counts anew."""
MOST_GAPS = 1
"""A client that seldom asks is warned all the same, when it finds the server failing for the third time in a row."""

ASKS_FOR_LEASE = (b"LOCK.ACQUIRE", b"LOCK.EXTEND")
ABOUT_ONE_LOCK = ("WRONGTYPE", "QUEUEFULL", "LOCKLOST", "ERR ttl-ms", "ERR MINTOKEN", "ERR WAITED")
ECHO = ", with args beginning with"
"""A server repeats the arguments of a command that it does not know, and a password may be among them."""


def for_log(failure: Failure) -> str:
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
            cause = for_log(failure)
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
