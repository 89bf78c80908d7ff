"""Calls of transaction.lua, which checks tokens and runs commands in one step. docs/libraries.md describes it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from hashlib import sha1
from importlib.resources import files

from .messages import Channel, Command, Port, Request, Steps, Words, ask

SOURCE = files("lockfence.protocol").joinpath("transaction.lua").read_bytes()
DIGEST = sha1(SOURCE, usedforsecurity=False).hexdigest().encode()


class Check(Enum):
    LOCK = b"lock"
    FENCE = b"fence"
    ADVANCE = b"advance"


@dataclass(frozen=True)
class ScriptCall:
    check: Check
    tokens: dict[bytes, int]
    commands: Sequence[Words]
    expiry_ms: int | None

    def run(self, port: Port, is_loaded: bool, timeout: float) -> Steps[Request]:
        if is_loaded:
            (request,) = yield from ask(port, [0], self._command((b"EVALSHA", DIGEST), timeout))
            if request.code != "NOSCRIPT":
                return request
        (request,) = yield from ask(port, [0], self._command((b"EVAL", SOURCE), timeout))
        return request

    def _command(self, script: Words, timeout: float) -> Command:
        expiry = b"" if self.expiry_ms is None else b"%d" % self.expiry_ms
        words = [*script, b"%d" % len(self.tokens), *self.tokens, self.check.value, expiry]
        words += [b"%d" % token for token in self.tokens.values()]
        for command in self.commands:
            words += [b"%d" % len(command), *command]
        return Command(next(iter(self.tokens)), tuple(words), timeout, Channel.DATA, is_repeatable=not self.commands)
