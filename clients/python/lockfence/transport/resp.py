"""The wire format, RESP2 and RESP3.

redis-py's parsers read from the socket themselves, and block. One thread can serve several servers, of which one hangs,
only with a parser that is fed.
"""

from __future__ import annotations

from typing import Any

from ..protocol.messages import Failure, Words

INTEGER, SIMPLE, ERROR, NULL, BOOLEAN, DOUBLE, BULK, VERBATIM, ARRAY, SET, MAP, PUSH, BIG = b":+-_#,$=*~%>("
STRINGS, LISTS = {BULK, VERBATIM}, {ARRAY, MAP, SET, PUSH}
FORMAT_BYTES = len("txt:")
CRLF = b"\r\n"
CRLF_BYTES = len(CRLF)


class ProtocolError(Exception):
    pass


class Map(list[Any]):
    """Keys and values in turn, as RESP2 sends them."""


def pack(words: Words) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


class Parser:
    """Gives errors as `Failure`, and drops push messages."""

    def __init__(self) -> None:
        self._rest = bytearray()
        self._needed = 0  # the size of `_rest` below which it is incomplete
        self._lists: list[tuple[int, int, list[Any]]] = []  # unfinished ones: kind, length, items

    def feed(self, data: bytes) -> list[Any]:
        """Returns the replies that are complete now."""
        if self._rest:
            self._rest += data
            if len(self._rest) < self._needed:
                return []
            data, self._rest, self._needed = bytes(self._rest), bytearray(), 0
        elif data[0] == INTEGER and 0 < data.find(CRLF) == len(data) - CRLF_BYTES and not self._lists:
            return [int(data[1:])]  # most replies are one integer
        replies: list[Any] = []
        start = 0
        while (end := data.find(CRLF, start)) >= 0:
            kind, line, after = data[start], data[start + 1 : end], end + CRLF_BYTES
            if kind in STRINGS and (size := int(line)) >= 0:
                if after + size + CRLF_BYTES > len(data):
                    self._needed = after + size + CRLF_BYTES - start
                    break
                self._add(data[after + FORMAT_BYTES if kind == VERBATIM else after : after + size], replies)
                after += size + CRLF_BYTES
            elif kind in LISTS and (size := int(line)) > 0:
                self._lists.append((kind, 2 * size, Map()) if kind == MAP else (kind, size, []))
            else:
                self._add(_value_of_line(kind, line), replies)
            start = after
        self._rest += data[start:]
        return replies

    def _add(self, value: object, replies: list[Any]) -> None:
        while self._lists:
            kind, length, items = self._lists[-1]
            items.append(value)
            if len(items) < length:
                return
            self._lists.pop()
            if kind == PUSH:
                return
            value = items
        replies.append(value)


def _value_of_line(kind: int, line: bytes) -> object:
    if kind in (INTEGER, BIG):
        return int(line)
    if kind == SIMPLE:
        return line
    if kind == DOUBLE:
        return float(line)
    if kind == ERROR:
        return Failure.from_reply(line.decode(errors="replace"))
    if kind == BOOLEAN:
        return line == b"t"
    if kind == NULL or line == b"-1":
        return None
    if kind in (ARRAY, MAP, SET):
        return Map() if kind == MAP else []
    raise ProtocolError("the answer is not from a Redis server")
