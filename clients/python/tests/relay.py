"""A proxy that records requests and holds replies back, so that tests can count round trips."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from contextlib import suppress

from servers import Proxy, Server

from lockfence.transport.resp import Parser, pack

Request = list[bytes]

SKIP_REPLY = pack((b"CLIENT", b"REPLY", b"SKIP"))
REFUSE = (b"EVAL", b"return redis.error_reply(ARGV[1])", b"0")
UNCONFIRMED = pack((b"EVAL", b"return redis.error_reply('UNCONFIRMED the replicas are late')", b"0"))


class Relay(Proxy):
    def __init__(self, server: Server) -> None:
        self.requests: list[Request] = []
        self.holds: Callable[[Request], bool] = lambda latest: False  # given the connection's latest request
        self.cuts: Callable[[Request], bool] = lambda latest: False  # the connection breaks, and the reply is lost
        self.before_passing: Callable[[Request], None] = lambda request: None  # it may delay the request
        self.unconfirms: Callable[[Request], bool] = lambda request: False  # it runs, but its reply is UNCONFIRMED
        self.refuses: Callable[[Request], str | None] = lambda request: None  # it gets this error, and does not run
        self.connections = 0
        super().__init__(server)

    def count(self, command: bytes) -> int:
        return sum(request[0] == command for request in self.requests)

    def asks(self) -> list[Request]:
        """The acquires that do not join the server's queue."""
        return [request for request in self.requests if is_ask(request)]

    def _pass_on(self, client: socket.socket) -> None:
        self.connections += 1
        parser, replies, latest = Parser(), b"", [b""]
        with suppress(ConnectionError), client, socket.create_connection(("127.0.0.1", self.server.port)) as server:
            while True:
                for source in select.select([client, server], [], [], 0.005 if replies else None)[0]:
                    if not (data := source.recv(65536)):
                        return
                    if source is server:
                        replies += data
                        continue
                    passed = []
                    for latest in parser.feed(data):
                        self.requests.append(latest)
                        self.before_passing(latest)
                        error = self.refuses(latest)
                        packed = pack((*REFUSE, error.encode()) if error else tuple(latest))
                        passed += [SKIP_REPLY, packed, UNCONFIRMED] if self.unconfirms(latest) else [packed]
                    server.sendall(b"".join(passed))
                if replies and self.cuts(latest):
                    return
                if replies and not self.holds(latest):
                    client.sendall(replies)
                    replies = b""


def is_ask(request: Request) -> bool:
    return request[0] == b"LOCK.ACQUIRE" and b"KEEP" not in request
