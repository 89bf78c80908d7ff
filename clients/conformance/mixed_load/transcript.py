"""The commands that a server has run, from MONITOR."""

import re
import socket
import threading
from contextlib import suppress
from dataclasses import dataclass

from servers import Server
from topologies import HOST, PATIENCE


@dataclass(frozen=True)
class Command:
    time: str
    client: str  # its address
    words: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.time} {self.client} {' '.join(self.words)}"


class Transcript:
    """It records until it is closed. After the server has restarted, call `follow` again."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._text = bytearray()
        self.follow()

    def follow(self) -> None:
        self._socket = socket.create_connection((HOST, self._server.port), PATIENCE)
        self._socket.sendall(b"MONITOR\r\n")
        assert self._socket.recv(5, socket.MSG_WAITALL) == b"+OK\r\n"
        self._socket.settimeout(None)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def close(self) -> None:
        with suppress(OSError):  # the server may be gone
            self._socket.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        self._socket.close()

    def clear(self) -> None:
        self._text.clear()

    def contains(self, word: str) -> bool:
        return word.encode() in self._text

    def commands_for(self, name: str) -> list[Command]:
        """The acquires, renewals and releases of a lock. The third word of each is the owner."""
        line = rf'\+([\d.]+) \[\d+ (\S+)\] ("(?i:LOCK\.(?:ACQUIRE|EXTEND|RELEASE))" "{re.escape(name)}" .*)\r\n'
        matches = re.findall(line, self._text.decode())
        return [Command(time, client, tuple(re.findall(r'"(.*?)"', words))) for time, client, words in matches]

    def _read(self) -> None:
        with suppress(OSError):
            while data := self._socket.recv(2**16):
                self._text += data
