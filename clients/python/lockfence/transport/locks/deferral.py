"""When a request on a shared connection carries DEFER, and how the connection learns that it may.

With lockfence.replica-wait-ms, a server holds each reply, and its connection with it, for a round trip to the replicas.
With DEFER the reply comes at once, and `receipts` keeps it until one confirmation has covered many replies.
"""

from __future__ import annotations

from collections import deque
from itertools import chain
from typing import Any

from ...protocol.messages import Channel, Command, Failure, Words
from .. import clock
from ..resp import pack
from .exchange import Connection, Errand, Exchange, RequestExchange
from .receipts import CHECK, Receipts, SpareKeys

ACQUIRE, EXTEND, INFO = b"LOCK.ACQUIRE", b"LOCK.EXTEND", b"LOCK.INFO"
MOST_HELD = 8
"""A confirmation costs a round trip to the primary, which only more open requests repay."""
ASK_AGAIN_AFTER = 5.0
"""Seconds after a no: the setting can be turned on at any time."""
VAIN_QUESTIONS, PAUSE_AFTER_VAIN_QUESTIONS = 3, 1.0
"""An error or a null tells nothing. After this many, requests do not wait for an answer for that many seconds."""


def can_defer(command: Command) -> bool:
    return command.words[0] in (ACQUIRE, EXTEND) and command.channel is not Channel.OWN


def defers(command: Command, answer: bool | None, open_requests: int) -> bool:
    return answer is True and open_requests >= MOST_HELD and can_defer(command)


class Deferral:
    """For one open connection. `forbidden` has the commands that its user may not run."""

    def __init__(self, connection: Connection, forbidden: set[bytes], spare_keys: SpareKeys | None = None) -> None:
        self._connection, self._forbidden = connection, forbidden
        self._receipts = Receipts(connection, forbidden, spare_keys)
        self._deferred: set[Exchange] = set()  # sent, and not answered yet
        self._answer: bool | None = None
        self._ask_at = 0.0
        self._question: Exchange | None = None  # its reply brings the answer
        self._vain_questions = 0
        self._line: deque[RequestExchange] = deque()  # unsent, until the answer is there

    @property
    def is_needed(self) -> bool:
        return any(request.is_wanted for request in chain(self._line, self._receipts))

    def submit(self, request: RequestExchange, now: float) -> None:
        if self._line or not self._try_to_send(request, now):
            self._line.append(request)

    def answered(self, exchange: Any, replies: list[Any]) -> None:
        reply = replies[0]
        if exchange is self._question:
            self._end_question(reply)
        if exchange in self._deferred:
            self._deferred.remove(exchange)
            self._take_deferred(exchange, reply)
            return
        if isinstance(reply, list) and (isinstance(exchange, Errand) or exchange.command.words[0] in (ACQUIRE, INFO)):
            self._learn(reply[-2:] == [b"defer", 1])
        exchange.answered(replies)

    def go_on(self, now: float) -> None:
        """After the replies of one read."""
        while self._line and (not self._line[0].is_wanted or self._try_to_send(self._line[0], now)):
            self._line.popleft()
        self._receipts.confirm(now)

    def close(self, failure: Failure) -> None:
        """Unsent requests join the connection's, which fail next."""
        self._receipts.close(failure)
        self._connection.pending.extend(self._line)
        self._line.clear()
        self._deferred.clear()
        self._question = None

    def _try_to_send(self, request: RequestExchange, now: float) -> bool:
        """False if the request must wait for the answer."""
        command = request.command
        if can_defer(command) and not request.is_asking and CHECK not in self._forbidden:
            open_requests = len(self._connection.pending) + self._receipts.count
            if defers(command, self._answer, open_requests):
                self._deferred.add(request)
                _repack(request, (*command.words, b"DEFER"))
            elif not self._answer and now >= self._ask_at:
                is_crowded = open_requests >= MOST_HELD
                if self._question is None:
                    self._ask(request, is_crowded, now)
                if is_crowded and self._question not in (None, request):
                    return False
        self._connection.send(request, now)
        return True

    def _ask(self, request: RequestExchange, is_crowded: bool, now: float) -> None:
        """An acquire asks on its way. A renewal needs a command of its own for that."""
        command = request.command
        if command.words[0] == ACQUIRE:
            self._question = request
            if b"WITHINFO" not in command.words[4:]:
                _repack(request, (*command.words, b"WITHINFO"))
        elif is_crowded and INFO not in self._forbidden:
            self._question = Errand([(INFO, command.key)], request.timeout, self._note_permission)
            self._connection.send(self._question, now)

    def _note_permission(self, replies: list[Any]) -> None:
        if isinstance(replies[0], Failure) and replies[0].code == "NOPERM":
            self._forbidden.add(INFO)

    def _end_question(self, reply: object) -> None:
        self._question = None
        self._vain_questions = 0 if isinstance(reply, list) else self._vain_questions + 1
        if self._vain_questions == VAIN_QUESTIONS:
            self._vain_questions, self._ask_at = 0, clock.now() + PAUSE_AFTER_VAIN_QUESTIONS

    def _learn(self, answer: bool) -> None:
        self._answer, self._ask_at = answer, clock.now() + ASK_AGAIN_AFTER

    def _take_deferred(self, request: RequestExchange, reply: Any) -> None:
        match reply:
            case [receipt, result]:
                if receipt is None:
                    self._learn(False)
                self._receipts.add(request, receipt, result)
            case _:  # a refusal or an error, which no replica has to acknowledge
                request.answered([reply, 0] if request.command.then else [reply])


def _repack(request: RequestExchange, words: Words) -> None:
    request.payload, request.replies_due = pack(words), 1
