"""What travels on a pipelined connection."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from ...protocol.messages import Command, Failure, Words
from ..resp import pack


class Exchange(Protocol):
    """One or several commands, and the place for their replies."""

    payload: bytes
    replies_due: int
    timeout: float
    is_poll: bool
    is_sent: bool
    sent: float
    silent_since: float

    @property
    def is_wanted(self) -> bool: ...

    def answered(self, replies: list[Any]) -> None: ...

    def failed(self, failure: Failure) -> None: ...


class RequestExchange(Exchange, Protocol):
    """The exchange for a request of a procedure."""

    command: Command
    is_asking: bool  # it follows an ASK of a cluster

    def unconfirmed(self, failure: Failure) -> None:
        """It has run, but the replicas may not have it."""


class Connection(Protocol):
    pending: deque[Exchange]

    def send(self, exchange: Exchange, now: float) -> None: ...


class Errand:
    """An exchange on behalf of several requests. If the connection closes, each of those is told by itself."""

    is_wanted = False
    is_sent = False
    sent = silent_since = 0.0

    def __init__(
        self, commands: Sequence[Words], requests: Sequence[Exchange], on_replies: Callable[[list[Any]], None]
    ) -> None:
        self.payload, self.replies_due = b"".join(map(pack, commands)), len(commands)
        self.timeout = max(request.timeout for request in requests)
        self.is_poll = all(request.is_poll for request in requests)
        self._on_replies = on_replies

    def answered(self, replies: list[Any]) -> None:
        self._on_replies(replies)

    def failed(self, failure: Failure) -> None:
        pass
