"""The time that a caller has waited in the local queue, which the server learns from the option WAITED."""

from __future__ import annotations

from dataclasses import replace

from .messages import Command, Request
from .terms import MAX_TTL_MS

ONLY_FOR_READERS = "ERR WAITED needs SHARED"
"""The reply of module 2.0.0, which changes nothing."""


class Support:
    """The waiters of one local queue share it, so a later queue finds out if the module has been upgraded."""

    is_only_for_readers = False


class LocalWait:
    """The server counts each WAITED in its statistics, so this is the part that no answered request has carried."""

    def __init__(self, support: Support, since: float | None = None) -> None:
        self.since = since
        self._support = support

    def added_to(self, command: Command, now: float) -> Command:
        if self.since is None or self._support.is_only_for_readers:
            return command
        waited_ms = min(1000 * (now - self.since), MAX_TTL_MS)
        return replace(command, words=(*command.words, b"WAITED", b"%d" % waited_ms))

    def must_repeat(self, request: Request) -> bool:
        """Takes note of the reply to a command from `added_to`. The repeat will have no WAITED."""
        if request.is_answered:
            self.since = None
        elif request.cause and request.reply.text == ONLY_FOR_READERS:
            self._support.is_only_for_readers = True
            return True
        return False
