"""Calls of transaction.lua, which checks tokens and runs commands in one step. See docs/internals/libraries.md."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from enum import Enum
from hashlib import sha1
from importlib.resources import files
from typing import Any, Protocol

from .transport.clients import Value, code_of

Commands = Sequence[Sequence[Value]]
Tokens = Mapping[str, int]

SOURCE = files("lockfence.protocol").joinpath("transaction.lua").read_bytes()
DIGEST = sha1(SOURCE, usedforsecurity=False).hexdigest()


class Check(Enum):
    LOCK = "lock"
    FENCE = "fence"
    ADVANCE = "advance"


class Send(Protocol):
    def __call__(self, key: Value, words: Sequence[Value], *, is_repeatable: bool) -> Awaitable[Any]: ...


class Script:
    """The script on one server, and what is known about that server."""

    _is_loaded = False
    _is_behind_proxy = False

    def __init__(self, is_cluster: bool) -> None:
        self._is_cluster = is_cluster

    async def run(
        self, send: Send, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None
    ) -> Any:
        if check is Check.FENCE and commands and not self._is_cluster:
            return await self._run_at_shard(send, tokens, commands)
        return await self._call(send, check.value, tokens, commands, expiry_ms or "")

    async def look_for_proxy(self, send: Send) -> None:
        """A proxy that shards by key cannot route a script without keys."""
        try:
            if not self._is_cluster:
                await send("", ("EVAL", "return 1", 0), is_repeatable=True)
        except Exception as error:
            if code_of(error) is None:
                raise
            self._is_behind_proxy = code_of(error) != "NOPERM"

    async def _run_at_shard(self, send: Send, tokens: Mapping[str, int], commands: Commands) -> Any:
        """Such a proxy sends a script to the shard of its first key, whichever keys the script then uses."""
        if not self._is_behind_proxy:
            keys = [command[1] for command in commands if len(command) > 1]
            try:
                return await self._call(send, "fence", tokens, commands, len(keys), keys)
            except Exception as error:
                if code_of(error) not in ("NOPERM", "CROSSSLOT"):  # else nothing ran, and a second word may be no key
                    raise
        for key in await self._call(send, "keys", tokens, commands):
            try:
                await self._call(send, "find", tokens, (), 1, [key])
            except Exception as error:
                if code_of(error) != "NOPERM":
                    raise
        return await self._call(send, "fence", tokens, commands)

    async def _call(
        self,
        send: Send,
        mode: str,
        tokens: Mapping[str, int],
        commands: Commands,
        option: Value = "",
        data_keys: Sequence[Value] = (),
    ) -> Any:
        keys = (*data_keys, *tokens)
        words = [len(keys), *keys, mode, option, *tokens.values()]
        for command in commands:
            words += [len(command), *command]
        is_repeatable = not commands or mode == "keys"
        try:
            if self._is_loaded:
                return await send(keys[0], ("EVALSHA", DIGEST, *words), is_repeatable=is_repeatable)
        except Exception as error:
            if code_of(error) != "NOSCRIPT":
                raise
        reply = await send(keys[0], ("EVAL", SOURCE, *words), is_repeatable=is_repeatable)
        self._is_loaded = True
        return reply
