"""Getting a lock: try, wait in the queue of one server, and confirm."""

from __future__ import annotations

from itertools import count

from .messages import Cause, Failure, Failures, Port, Request, Steps, ask, failures, fields, gather, jittered, pause
from .release import release
from .round import Round
from .terms import OWNER_RANDOM_BYTES, SHORT_TIMEOUT, Grant, Terms, granted_token, owner_of

HEAD_REPEATS = 8
"""How often the head of the queue repeats its round before it gives up its place."""
TRY_REPEATS = 3
TRY_SECONDS = 0.25
"""A client that does not wait repeats at least this often and this long: of several that try at once, one must win."""
SHORT_WAIT = 0.1
"""After a wait of up to this part of the TTL, the lease counts from the request. After a longer one it is renewed."""

# In seconds.
PROBE_INTERVAL = 1.0
PROBE_TIMEOUT = 2.0
SHORTEST_PAUSE = 0.0001
FIRST_PAUSE = 0.001
LONGEST_PAUSE = 1.0

LEASE_RAN_OUT = Failure(Cause.REFUSED, "granted, but the lease ended before this process could use it")


class Attempt:
    """The driver calls `run`, with `pause` in between, until there is a grant or the attempt `is_over`."""

    def __init__(self, terms: Terms, holder: bytes, started: float, deadline: float | None, highest_token: int) -> None:
        self.terms, self.started, self.deadline = terms, started, deadline
        self.failures: Failures = {}  # of the last run
        self.is_over = False
        self.pause = 0.0
        self.may_have_lease: set[int] = set()
        self._holder, self._highest_token = holder, highest_token
        self._is_try = deadline == started
        self._owner = b""
        self._backoff = FIRST_PAUSE

    @property
    def has_quorum(self) -> bool:
        """Whether a majority has answered. Without a grant, that means that another client has the lock."""
        return not self.terms.no_majority_without(len(self.failures)) and not self._count(Cause.SECOND_VOTE)

    def run(self, port: Port, may_queue: bool) -> Steps[Grant | None]:
        may_queue = may_queue and self._has_time(port)
        if self.terms.is_quorum:
            grant = yield from self._on_quorum(port, may_queue)
        else:
            grant = yield from self._on_one_server(port, may_queue)
        if grant is None:
            is_hopeless = self.terms.no_majority_without(self._count(Cause.FINAL)) or self._count(Cause.SECOND_VOTE) > 0
            self.is_over = self.is_over or is_hopeless or not self._has_time(port)
            self.pause = max(self._within_deadline(port, jittered(port, self._backoff)), 0)
            self._backoff = min(2 * self._backoff, LONGEST_PAUSE)
        return grant

    def give_up(self, port: Port) -> Steps[None]:
        """Releases the leases that it may have, also if `run` was interrupted at any point."""
        if self.may_have_lease:
            yield from release(port, self.terms, self._owner, self.may_have_lease, SHORT_TIMEOUT)
            self.may_have_lease = set()

    def _on_one_server(self, port: Port, may_queue: bool) -> Steps[Grant | None]:
        # The owner stays: if a grant was lost on its way, the next request gets the same one.
        self._owner = self._owner or self._new_owner(port)
        grant = None
        if may_queue:
            sent = port.now()
            token = yield from self._wait(port, 0)
            if token is None and self.failures:
                return None
            # A wait that times out does not tell a held lock from a quarantine. The round below does.
            if token is not None and port.now() - sent <= SHORT_WAIT * self.terms.ttl:
                grant = Grant(self._owner, token, sent, {0: token}, {0})
        if grant is None:
            grant, _ = yield from self._rounds(port)
        if grant and self.terms.min_replicas and not (yield from self._is_replicated(port)):
            return None
        return grant

    def _on_quorum(self, port: Port, may_queue: bool) -> Steps[Grant | None]:
        self._owner = self._new_owner(port)
        grant, queue_server = yield from self._rounds(port)
        if queue_server is not None and may_queue:
            # A new owner, so that a late release of the try cannot free the next lease.
            yield from self.give_up(port)
            self._owner = self._new_owner(port)
            if (yield from self._wait(port, queue_server)) is not None:
                grant, _ = yield from self._rounds(port, head_of=queue_server)
        if grant is None:
            yield from self.give_up(port)
        return grant

    def _rounds(self, port: Port, head_of: int | None = None) -> Steps[tuple[Grant | None, int | None]]:
        """Returns the grant, or else the server to queue at, if there is one."""
        until = port.now() + TRY_SECONDS
        for repeat in count():
            round = yield from self._ask_all(port, repeat)
            if not self.has_quorum:
                break
            if round.waiters:
                head_of = round.queue_server() if head_of is None else head_of
                if head_of in round.waiters:
                    return None, head_of  # even with a majority: the head of the queue must not be overtaken
            if grant := (yield from round.agree()):
                if port.now() < self.terms.lease_end(grant.sent):
                    return grant, None
                self.failures = dict.fromkeys(grant.tokens, LEASE_RAN_OUT)
            elif not self.has_quorum:
                break
            if repeat >= (HEAD_REPEATS if self._has_time(port) else TRY_REPEATS) and port.now() >= until:
                break
            # This is the head. A newcomer has the other servers for about one round trip.
            took = max(port.now() - round.started, SHORTEST_PAUSE)
            yield from pause(port, jittered(port, min(took * 2**repeat, LONGEST_PAUSE)))
        return None, None

    def _ask_all(self, port: Port, lost_before: int) -> Steps[Round]:
        earlier, self.may_have_lease = self.may_have_lease, set(self.terms.servers)
        round = Round(port, self.terms, self._owner)
        yield from round.collect(self._highest_token, self._timeout(port), lost_before, self._is_try)
        round.may_have_lease |= earlier
        self.may_have_lease, self.failures = round.may_have_lease, round.failures
        return round

    def _wait(self, port: Port, server: int) -> Steps[int | None]:
        """Waits in the queue of `server`, and returns its token."""
        earlier, self.may_have_lease = self.may_have_lease, self.may_have_lease | {server}
        seconds = None if self.deadline is None else self.deadline - port.now()
        wait = port.send(server, self.terms.wait(self._owner, seconds))
        try:
            last = yield from self._watch(port, wait)
        finally:
            port.abandon(wait)
        token = granted_token(last)
        if token is None:
            if last is wait and not wait.is_in_doubt:
                self.may_have_lease = earlier
            self.failures.pop(server, None)
            if last.code not in ("QUEUEFULL", "LOCKLOST"):
                self.failures |= failures([last])
            self.failures |= port.second_votes()
        return token

    def _watch(self, port: Port, wait: Request) -> Steps[Request]:
        """Checks now and then that the server still has this waiter. Returns the request whose reply ends the wait."""
        while wait.is_open and not port.second_votes():
            until = port.now() + self._within_deadline(port, PROBE_INTERVAL)
            while wait.is_open and port.now() < until:
                yield until
            if wait.is_open and not self._has_time(port):
                yield from gather(port, [wait], self._timeout(port))  # the server ends the wait now
            elif wait.is_open:
                was_queued = wait.is_sent
                command = self.terms.acquire(self._owner, min(self._timeout(port), PROBE_TIMEOUT))
                (probe,) = yield from ask(port, [wait.server], command)
                if granted_token(probe) or (wait.is_open and not _may_still_wait(probe, wait, was_queued)):
                    return probe
                self._backoff = FIRST_PAUSE
        return wait

    def _is_replicated(self, port: Port) -> Steps[bool]:
        (request,) = yield from ask(port, [0], self.terms.extend(self._owner))
        self.terms.judge_extension(request)
        self.failures = failures([request])
        # To try again would keep others out of a lock that this client cannot use.
        self.is_over = request.cause is Cause.REFUSED and request.code is None
        return bool(request.reply == 1)

    def _new_owner(self, port: Port) -> bytes:
        return owner_of(self._holder, port.random(OWNER_RANDOM_BYTES))

    def _count(self, cause: Cause) -> int:
        return sum(failure.cause is cause for failure in self.failures.values())

    def _has_time(self, port: Port) -> bool:
        return self.deadline is None or port.now() < self.deadline

    def _within_deadline(self, port: Port, seconds: float) -> float:
        return seconds if self.deadline is None else min(seconds, self.deadline - port.now())

    def _timeout(self, port: Port) -> float:
        """Shorter near the deadline. A caller that does not wait at all gives the server its full time."""
        if self._is_try:
            return self.terms.timeout
        return max(self._within_deadline(port, self.terms.timeout), SHORT_TIMEOUT)


def _may_still_wait(probe: Request, wait: Request, was_queued: bool) -> bool:
    """A server that lacks replicas or memory refuses requests for a while, but keeps its queue."""
    if probe.address != wait.address:
        return False
    return not was_queued or probe.cause is Cause.REFUSED or fields(probe.reply).get(b"waiters", 0) > 0
