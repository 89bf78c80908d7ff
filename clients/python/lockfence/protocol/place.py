"""An owner's place in the queue of one server. It ends a few seconds after its last request."""

from __future__ import annotations

from typing import Any

from .deadline import Deadline
from .messages import Cause, Failure, Port, Request, Steps, ask, fields, gather
from .terms import Terms, granted_token

# In seconds.
PROBE_INTERVAL = 1.0
PROBE_TIMEOUT = 2.0
DENIAL_TIMEOUT = 0.3

RUNS_DOWN_MS = 800
"""How far a lease must run down while it is denied. A head that has not won yet is denied too, but renews its lease."""


class Place:
    stray_owner: bytes | None = None  # has the lease at this server alone
    may_exist = False  # or have become a lease
    was_renewed = False  # by a probe during the last `wait`
    _has_waited = False
    _suspect: tuple[bytes, int] | None = None  # an owner that the others deny, and its highest ttl-ms meanwhile

    def __init__(self, terms: Terms, owner: bytes, server: int, deadline: Deadline) -> None:
        self.server = server
        self._terms, self._owner, self._deadline = terms, owner, deadline
        self._witnesses = list(terms.servers) if terms.is_quorum else []

    def wait(self, port: Port) -> Steps[Request]:
        """Waits on a connection of its own. Returns the request whose reply ends the wait."""
        self.was_renewed = False
        if self._has_waited:
            probe = yield from self.probe(port)
            if granted_token(probe) or probe.cause or self.stray_owner:
                return probe
        self._has_waited = True
        wait = port.send(self.server, self._terms.wait(self._owner, self._deadline.left(port.now()), keeps_place=True))
        try:
            last = yield from self._watch(port, wait)
        finally:
            port.abandon(wait)
        self._note(wait)
        return last

    def probe(self, port: Port, wait: Request | None = None) -> Steps[Request]:
        """Renews the place, and takes the lock if its turn has come. A waiter without a connection sends only this."""
        terms, sent = self._terms, port.now()
        states = [port.send(server, terms.info()) for server in self._witnesses]
        timeout = min(self._deadline.timeout(sent, terms), PROBE_TIMEOUT)
        (probe,) = yield from ask(port, [self.server], terms.probe(self._owner, timeout))
        self._note(probe)
        lease = {} if granted_token(probe) else fields(probe.reply)
        holder = lease.get(b"owner")
        until = port.now() + DENIAL_TIMEOUT
        while holder and any(state.is_open for state in states) and (not wait or wait.is_open) and port.now() < until:
            yield until
        for state in states:
            port.abandon(state)
        self._judge(holder, lease.get(b"ttl-ms", 0), states)
        return probe

    def _watch(self, port: Port, wait: Request) -> Steps[Request]:
        deadline, probed = self._deadline, port.now()
        while wait.is_open and not (self._terms.is_quorum and port.second_votes()):
            until = probed + deadline.within(probed, PROBE_INTERVAL)
            while wait.is_open and port.now() < until:
                yield until
            if not wait.is_open or deadline.is_called_off:
                break
            probed, was_queued = port.now(), wait.is_sent
            if not deadline.has_time(probed):
                yield from gather(port, [wait], deadline.timeout(probed, self._terms))  # the server ends the wait now
                break
            probe = yield from self.probe(port, wait)
            if granted_token(probe):
                return probe
            if wait.is_open and (self.stray_owner or not _may_still_wait(probe, wait, was_queued)):
                return probe
            self.was_renewed = True
        return wait

    def _note(self, request: Request) -> None:
        if not isinstance(request.reply, Failure) or request.is_in_doubt:
            self.may_exist = True

    def _judge(self, holder: bytes | None, ttl_ms: int, states: list[Request]) -> None:
        self._witnesses = [state.server for state in states if state.cause is not Cause.FINAL]
        answers = {state.server: fields(state.reply) for state in states if not state.cause}
        is_alone = answers.pop(self.server, {}).get(b"holders") == 1
        if not holder or sum(_denies(answer, holder, is_alone) for answer in answers.values()) < self._terms.majority:
            self._suspect = None
        elif not self._suspect or self._suspect[0] != holder or ttl_ms > self._suspect[1]:
            self._suspect = (holder, ttl_ms)
        elif self._suspect[1] - ttl_ms >= RUNS_DOWN_MS:
            self.stray_owner = holder


def _may_still_wait(probe: Request, wait: Request, was_queued: bool) -> bool:
    """A server that lacks replicas or memory refuses requests for a while, but keeps its queue."""
    if probe.address != wait.address:
        return False
    return not was_queued or probe.cause is Cause.REFUSED or fields(probe.reply).get(b"waiters", 0) > 0


def _denies(state: dict[bytes, Any], owner: bytes, is_alone: bool) -> bool:
    """Of several holders, each server may name another. `is_alone`: the queue server has just that one."""
    return state.get(b"state") != b"held" or (state[b"owner"] != owner and (is_alone or state[b"holders"] == 1))
