"""The name of a lock, which redis-py also takes as bytes or as a number."""

from __future__ import annotations

import re
from typing import Any

from .transport import log

ODD = re.compile(r"^[\s\ufeff]|\s$|[\x00-\x1f\x7f-\x9f]")  # a file from Windows may begin with U+FEFF
MOST_WARNINGS = 100

_warned: set[str] = set()


def as_text(name: object) -> str:
    if type(name) is str:
        return name
    if isinstance(name, bytes | bytearray | memoryview):
        return bytes(name).decode(errors="backslashreplace")
    return str.__str__(name) if isinstance(name, str) else str(name)  # of an enum, redis-py sends the value


def hashable(name: object) -> Any:
    return bytes(name) if isinstance(name, (bytearray, memoryview)) else name


def about(name: object) -> str:
    """A lock for messages, with control characters escaped."""
    text = as_text(name)
    return f'lock "{text if text.isprintable() else repr(text)[1:-1]}"'


def warn_if_odd(name: object) -> None:
    """A name that was read from a file or a variable may have a line's end, and is then another lock."""
    try:
        text = name.decode() if isinstance(name, bytes) else as_text(name)
    except UnicodeDecodeError:
        return  # no text, such as a digest
    if ODD.search(text) and text not in _warned and len(_warned) < MOST_WARNINGS:
        _warned.add(text)
        why = "has white space at an end or a control character in its name, and is another lock than without"
        log.warn_caller("lockfence: %s %s", about(text), why)
