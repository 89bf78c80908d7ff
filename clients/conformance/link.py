"""The network between workers and servers. It can stop chosen requests or their replies, so that work stays open."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Literal

from servers import Server, free_port
from topologies import HOST

Direction = Literal["requests", "replies"]
Stream = Iterator[bytes]
PIECE = 2**16


@dataclass
class Connection:
    server_port: int
    requests: bytes = b""  # since the link last began to stop something
    is_open: bool = True


class Link:
    def __init__(self) -> None:
        self.delay = 0.0  # seconds, in each direction
        self.confirmation = b"+OK\r\n"  # what a worker gets when a server answers its CONFIRM with OK
        self._mutex = threading.Lock()
        self._listeners: dict[socket.socket, threading.Thread] = {}
        self._connections: list[Connection] = []
        self._stops: dict[Direction, bytes] = {}
        self._stopped: list[tuple[socket.socket, bytes]] = []

    def lead_to(self, server: Server) -> int:
        """Returns the port that takes the server's place."""
        port = free_port()
        listener = socket.create_server((HOST, port))
        self._listeners[listener] = _spawn(self._accept, listener, server.port)
        return port

    def close(self) -> None:
        for listener, accepting in self._listeners.items():
            listener.shutdown(socket.SHUT_RDWR)
            accepting.join()
            listener.close()

    @contextmanager
    def stopping(self, direction: Direction, word: str) -> Iterator[None]:
        """Once a connection sends this word, nothing passes on it in this direction until the block ends."""
        with self._mutex:
            for connection in self._connections:
                connection.requests = b""
            self._stops[direction] = word.encode()
        try:
            yield
        finally:
            with self._mutex:
                for target, data in self._stopped:
                    with suppress(OSError):
                        target.sendall(data)
                self._stops, self._stopped = {}, []

    def count(self, word: str, behind: str | None = None) -> int:
        """How often workers have sent a word since `stopping`: at all, or behind another on the same connection."""
        sent = [connection.requests.upper() for connection in self._connections]
        if behind:
            sent = [requests.partition(behind.encode())[2] for requests in sent]
        return sum(requests.count(word.encode()) for requests in sent)

    def _accept(self, listener: socket.socket, port: int) -> None:
        with suppress(OSError):
            while True:
                _spawn(self._serve, listener.accept()[0], port)

    def _serve(self, client: socket.socket, port: int) -> None:
        with suppress(OSError), client, socket.create_connection((HOST, port)) as server:
            connection = Connection(port)
            self._connections.append(connection)
            requests, replies = self._streams(connection, _received(client), _received(server))
            replying = _spawn(self._pass_on, connection, "replies", replies, client)
            self._pass_on(connection, "requests", requests, server)
            connection.is_open = False
            replying.join()

    def _streams(self, connection: Connection, requests: Stream, replies: Stream) -> tuple[Stream, Stream]:
        """What is passed on in each direction."""
        return requests, replies

    def _pass_on(self, connection: Connection, direction: Direction, source: Stream, to: socket.socket) -> None:
        with suppress(OSError):
            to.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for data in source:
                if self.delay:
                    time.sleep(self.delay)
                with self._mutex:
                    if direction == "requests":
                        connection.requests += data
                    elif b"CONFIRM" in connection.requests:
                        data = data.replace(b"+OK\r\n", self.confirmation)
                    if direction in self._stops and self._stops[direction] in connection.requests:
                        self._stopped.append((to, data))
                    else:
                        to.sendall(data)
        with suppress(OSError):
            to.shutdown(socket.SHUT_RDWR)


def _received(source: socket.socket) -> Stream:
    return iter(lambda: source.recv(PIECE), b"")


def _spawn(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
