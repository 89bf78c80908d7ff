"""One voter, and its address: a fixed one, the primary that sentinels name, or a node of a cluster.

An old primary may hang, or answer as if nothing had happened. So a server that can move is looked up twice a second
while it is in use. All threads share it; each of its updates is one assignment.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ...protocol.messages import NO_ANSWER, Cause, Command, Failure, Port, Request, Steps, Words
from ..clients import CONNECT_TIMEOUT, Adapter, Address

FRESH_FOR = 0.5
REFRESH_TIMEOUT = 0.4
LONGEST_REFRESH = 2.0
EPOCH_MEMORY = 10.0
"""For how many seconds older news is ignored. Not for ever: servers that are set up anew count from 0."""


class Endpoint(NamedTuple):
    client: Adapter
    address: Address | None = None  # None: the client's own


Send = Callable[[Endpoint, Command], Request]


class Server:
    """At the address of the user's client."""

    def __init__(self, client: Adapter) -> None:
        self.client = client
        self._own = Endpoint(client)

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        return self._own


class MovingServer(Server):
    def __init__(self, client: Adapter) -> None:
        super().__init__(client)
        self.fresh_until = 0.0
        self._took = 0.0  # until a majority had answered the latest lookup

    def is_fresh(self, now: float) -> bool:
        return now < self.fresh_until

    def discover(self, port: Port, send: Send) -> Steps[None]:
        """If nothing answers, the last known addresses stay."""
        raise NotImplementedError

    def _gather(self, port: Port, requests: list[Request], is_known: bool, learn: Callable[[], None]) -> Steps[None]:
        """Waits for a majority: the nearest may be cut off from the others, and know nothing of a failover.

        Requests for locks wait meanwhile. With a known address, they do not wait again for servers that hang. It calls
        `learn` at the end, and after each late answer.
        """
        started, majority, has_majority = port.now(), len(requests) // 2 + 1, False

        def answers() -> int:
            return sum(request.is_answered for request in requests)

        def note_answers() -> None:
            nonlocal has_majority
            if not has_majority and answers() >= majority:
                has_majority, self._took = True, port.now() - started
            learn()

        while (late := [request for request in requests if request.is_open]) and answers() < majority:
            until = started + CONNECT_TIMEOUT
            if is_known or answers():
                patience = max(min(2 * self._took, LONGEST_REFRESH), REFRESH_TIMEOUT)
                until = min(until, max(request.silent_since for request in late) + patience)
            if port.now() >= until:
                break
            yield until
        note_answers()
        for request in late:
            request.on_reply = note_answers


def question(words: Words, then: Words | None = None) -> Command:
    return Command(b"", words, LONGEST_REFRESH, then=then)


def explained(failure: Failure, requests: list[Request]) -> Failure:
    reasons = dict.fromkeys((request.reply or NO_ANSWER).text for request in requests if not request.is_answered)
    is_final = all(request.cause is Cause.FINAL for request in requests)
    return Failure(Cause.FINAL if is_final else failure.cause, "; ".join([failure.text, *reasons]))
