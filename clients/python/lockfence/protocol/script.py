"""Calls of transaction.lua, which checks tokens and runs commands in one step. docs/libraries.md describes it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from hashlib import sha1
from importlib.resources import files

from .messages import Channel, Command, Port, Request, Steps, Words
from .write import deliver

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
    expiry_ms: int | None = None


@dataclass
class Script:
    """The script on one server, and what is known about that server."""

    timeout: float
    retries: int
    is_cluster: bool
    is_loaded: bool = False
    is_behind_proxy: bool = False

    def run(self, port: Port, call: ScriptCall) -> Steps[Request]:
        if call.check is Check.FENCE and call.commands and not self.is_cluster:
            return (yield from self._run_at_shard(port, call))
        expiry = b"" if call.expiry_ms is None else b"%d" % call.expiry_ms
        return (yield from self._call(port, call.check.value, call.tokens, call.commands, expiry))

    def look_for_proxy(self, port: Port) -> Steps[Request]:
        """A proxy that shards by key cannot route a script without keys."""
        request = yield from deliver(port, Command(b"", (b"EVAL", b"return 1", b"0"), self.timeout), self.retries)
        self.is_behind_proxy = request.code not in (None, "NOPERM")
        return request

    def _run_at_shard(self, port: Port, call: ScriptCall) -> Steps[Request]:
        """Such a proxy sends a script to the shard of its first key, whichever keys the script then uses."""
        tokens, commands = call.tokens, call.commands
        if not self.is_behind_proxy:
            keys = tuple(dict.fromkeys(command[1] for command in commands if len(command) > 1))
            request = yield from self._call(port, b"fence", tokens, commands, b"%d" % len(keys), keys)
            if request.code not in ("NOPERM", "CROSSSLOT"):  # else nothing has run, and a second word may be no key
                return request
        listed = yield from self._call(port, b"keys", tokens, commands)
        if listed.cause:
            return listed
        for key in listed.reply:
            found = yield from self._call(port, b"find", tokens, (), b"1", (key,))
            if found.cause and found.code != "NOPERM":
                return found
        return (yield from self._call(port, b"fence", tokens, commands))

    def _call(
        self,
        port: Port,
        mode: bytes,
        tokens: dict[bytes, int],
        commands: Sequence[Words],
        option: bytes = b"",
        data_keys: Words = (),
    ) -> Steps[Request]:
        keys = (*data_keys, *tokens)
        words = [b"%d" % len(keys), *keys, mode, option, *(b"%d" % token for token in tokens.values())]
        for command in commands:
            words += [b"%d" % len(command), *command]
        is_repeatable = not commands or mode == b"keys"

        def send(*script: bytes) -> Steps[Request]:
            command = Command(keys[0], (*script, *words), self.timeout, Channel.DATA, is_repeatable)
            return deliver(port, command, self.retries)

        if self.is_loaded:
            request = yield from send(b"EVALSHA", DIGEST)
            if request.code != "NOSCRIPT":
                return request
        request = yield from send(b"EVAL", SOURCE)
        self.is_loaded = self.is_loaded or not request.cause
        return request
