"""When a request on a shared connection carries DEFER.

With lockfence.replica-wait-ms, a server holds each reply, and its connection with it, for a round trip to the replicas.
With DEFER the reply comes at once, and `receipts` keeps it until one confirmation has covered many replies.
Without that setting the receipt is null, and nothing needs to be confirmed.
"""

from __future__ import annotations

from typing import Any

from ...protocol.messages import Channel, Failure
from .. import clock
from ..resp import pack
from .exchange import Connection, Exchange, RequestExchange
from .receipts import CHECK, Receipts, SpareKeys

ACQUIRE, EXTEND = b"LOCK.ACQUIRE", b"LOCK.EXTEND"
MOST_HELD = 1
"""A lone request saves the confirmation's round trip. More would wait for the replicas one after another."""
PLAIN_FOR = 5.0
"""Seconds without DEFER after a null receipt. The setting can be turned on at any time."""


class Deferral:
    """For one open connection. `forbidden` has the commands that its user may not run."""

    def __init__(self, connection: Connection, forbidden: set[bytes], spare_keys: SpareKeys | None = None) -> None:
        self._connection, self._forbidden = connection, forbidden
        self._receipts = Receipts(connection, forbidden, spare_keys)
        self._deferred: set[Exchange] = set()  # sent, and not answered yet
        self._plain_until = 0.0

    @property
    def is_needed(self) -> bool:
        return any(request.is_wanted for request in self._receipts)

    def submit(self, request: RequestExchange, now: float) -> None:
        if request.command.words[0] == EXTEND:
            self._receipts.note_renewal(request)
        if self._defers(request, now):
            self._deferred.add(request)
            request.payload, request.replies_due = pack((*request.command.words, b"DEFER")), 1
        self._connection.send(request, now)

    def answered(self, exchange: Any, replies: list[Any]) -> None:
        if exchange not in self._deferred:
            exchange.answered(replies)
            return
        self._deferred.remove(exchange)
        match replies[0]:
            case [receipt, result]:
                if receipt is None:
                    self._plain_until = clock.now() + PLAIN_FOR
                self._receipts.add(exchange, receipt, result)
            case reply:  # a refusal or an error, which no replica has to acknowledge
                exchange.answered([reply, 0] if exchange.command.then else [reply])

    def go_on(self, now: float) -> None:
        """After the replies of one read."""
        self._receipts.confirm(now)

    def close(self, failure: Failure) -> None:
        self._receipts.close(failure)
        self._deferred.clear()

    def _defers(self, request: RequestExchange, now: float) -> bool:
        if len(self._connection.pending) + self._receipts.count < MOST_HELD:
            return False
        command = request.command
        can_defer = command.words[0] in (ACQUIRE, EXTEND) and command.channel is not Channel.OWN
        return can_defer and not request.is_asking and now >= self._plain_until and CHECK not in self._forbidden
