"""A link that can change chosen requests, or their replies. A subscriber's connection cannot be changed."""

import re
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

from link import Connection, Link, Stream
from servers import Server, eventually

from lockfence.transport.resp import Parser, pack

Words = list[bytes]
REFUSAL = re.compile(rb"^(_|[$*]-1)\r\n|granted\r\n:0\r\n")


def unconfirmed(reply: bytes) -> bytes:
    """A server does not wait for its replicas before it refuses a lock."""
    return reply if REFUSAL.search(reply) else b"-UNCONFIRMED the replicas are late\r\n"


def lost(_: bytes) -> bytes:
    """Closes the connection."""
    raise ConnectionResetError


def rejected(_: Words) -> Words:
    """The request does not run."""
    return [b"EVAL", b"return redis.error_reply('LOADING not now')", b"0"]


@dataclass
class Exchange:
    """A worker's request, and the server's reply once that has reached the link."""

    words: Words
    connection: Connection
    reply: bytes | None = None
    change_reply: Callable[[bytes], bytes] | None = None


@dataclass(eq=False)
class Rule:
    words: set[bytes]
    server: Server | None
    times: float
    request: Callable[[Words], Words] | None
    reply: Callable[[bytes], bytes] | None
    met: list[Exchange] = field(default_factory=list)

    def applies_to(self, exchange: Exchange) -> bool:
        command, *arguments = exchange.words
        is_there = not self.server or self.server.port == exchange.connection.server_port
        return is_there and len(self.met) < self.times and self.words <= {command.upper(), *arguments}


class TamperingLink(Link):
    def __init__(self) -> None:
        super().__init__()
        self._rules: list[Rule] = []

    @contextmanager
    def tampering(
        self,
        *words: str | int,
        server: Server | None = None,
        times: float = inf,
        request: Callable[[Words], Words] | None = None,
        reply: Callable[[bytes], bytes] | None = None,
    ) -> Iterator[list[Exchange]]:
        """Lists the next requests that have all these words, and changes them or their replies.

        While `request` or `reply` blocks, it holds the later requests or replies of its connection too.
        """
        rule = Rule({str(word).encode() for word in words}, server, times, request, reply)
        with self._mutex:
            self._rules.append(rule)
        try:
            yield rule.met
        finally:
            with self._mutex:
                self._rules.remove(rule)

    @contextmanager
    def holding(self, *words: str | int) -> Iterator[Callable[[], object]]:
        """Holds the replies to such requests until the block ends. Gives a function that waits for the first."""
        has_ended = threading.Event()
        with self.tampering(*words, reply=lambda reply: has_ended.wait() and reply) as met:
            try:
                yield lambda: eventually(lambda: met and met[0].reply)
            finally:
                has_ended.set()

    @contextmanager
    def delaying(self, *words: str | int) -> Iterator[list[Exchange]]:
        """Lists such requests, and holds them until the block ends. They arrive even if the worker disconnects."""
        has_ended = threading.Event()
        with self.tampering(*words, request=lambda request: has_ended.wait() and request) as met:
            try:
                yield met
            finally:
                has_ended.set()

    def _streams(self, connection: Connection, requests: Stream, replies: Stream) -> tuple[Stream, Stream]:
        unanswered: deque[Exchange] = deque()
        return self._requests(requests, connection, unanswered), _replies(replies, unanswered)

    def _requests(self, source: Stream, connection: Connection, unanswered: deque[Exchange]) -> Stream:
        parser = Parser()
        for data in source:
            exchanges = [Exchange(words, connection) for words in parser.feed(data)]
            unanswered.extend(exchanges)
            yield b"".join(pack(self._apply_rules(exchange)) for exchange in exchanges)

    def _apply_rules(self, exchange: Exchange) -> Words:
        with self._mutex:
            rules = [rule for rule in self._rules if rule.applies_to(exchange)]
            for rule in rules:
                rule.met.append(exchange)
        words = exchange.words
        for rule in rules:
            exchange.change_reply = rule.reply or exchange.change_reply
            words = rule.request(words) if rule.request else words
        return words


def _replies(source: Stream, unanswered: deque[Exchange]) -> Stream:
    parser, reply = Parser(), b""
    for data in source:
        ready = b""
        for line in data.splitlines(keepends=True):  # no reply ends within a line
            change = unanswered[0].change_reply if unanswered else None
            reply += line
            if not change:
                ready += line
            if parser.feed(line) and unanswered:
                unanswered.popleft().reply = reply
                if change:
                    yield ready
                    ready = change(reply)
                reply = b""
        yield ready
