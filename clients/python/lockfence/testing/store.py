"""Checks tokens in the table, and sends the writes as plain commands to the user's client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from redis.exceptions import LockError, ResponseError

from ..errors import Fenced, partly_applied
from ..protocol.messages import Failure
from ..protocol.script import Check
from ..store import Commands
from ..transport.clients import Value, is_cluster, is_error
from ..transport.driver import Drivers, resolved
from .router import POLL_INTERVAL
from .table import Table

BLOCKING = frozenset({b"blpop", b"brpop", b"brpoplpush", b"blmove", b"bzpopmin", b"bzpopmax"})
"""Redis 7.0 refuses them in a fenced write, and no server waits there."""


class TableStore:
    lacks_module = False

    def __init__(self, table: Table, drivers: Drivers, redis: Any) -> None:
        self._table, self._drivers, self._redis = table, drivers, redis
        self._encode = drivers.servers.clients[0].encode

    async def send(self, command: str, fence: str, token: int, *arguments: Value) -> Any:
        async with self._alone():
            if command == "FENCE.ADVANCE":
                expiry_ms = int(self._encode(arguments[1])) if arguments else None
                return _accepted(self._table.advance(self._encode(fence), token, expiry_ms), fence)
            highest = _accepted(self._table.check(self._encode(fence), token), fence)
            if command == "FENCE.CHECK":
                return highest
            if command == "FENCE.WRITE" and self._encode(arguments[0]) == self._encode(fence):
                raise ResponseError("the data key must not be the lock or fence itself")
            words = ("SET", *arguments) if command == "FENCE.WRITE" else arguments
            self._refuse_blocking([words])
            return await self._run(words)

    async def run_script(
        self, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None = None
    ) -> list[Any]:
        async with self._alone():
            for name, token in tokens.items():
                _accepted(self._table.check(self._encode(name), token), name)
            self._refuse_blocking(commands)
            if len(commands) > 1 and not is_cluster(self._redis):
                await self._find_mistakes(commands)
            replies: list[Any] = []
            for number, words in enumerate(commands, 1):
                try:
                    replies.append(self._as_in_resp2(await self._run(words)))
                except Exception as error:
                    if number > 1 and is_error(error, "ResponseError"):
                        raise partly_applied(error, number) from None
                    raise
            return replies

    async def note_missing_module(self) -> None:
        """It has all of the module's commands."""

    @asynccontextmanager
    async def _alone(self) -> AsyncIterator[None]:
        while not self._table.writing.acquire(blocking=False):  # it must not block an event loop
            await self._drivers.current().sleep(POLL_INTERVAL)
        try:
            yield
        finally:
            self._table.writing.release()

    async def _run(self, words: Sequence[Value]) -> Any:
        return await resolved(self._client().execute_command(*self._unparsed(words)))

    def _refuse_blocking(self, commands: Commands) -> None:
        for words in commands:
            if (name := self._encode(words[0]).lower()) in BLOCKING:
                raise ResponseError(f"command '{name.decode()}' is not allowed: a fenced write cannot wait")

    async def _find_mistakes(self, commands: Commands) -> None:
        """An unknown command or a wrong number of arguments changes nothing. MULTI finds them while it queues."""
        pipeline = self._client().pipeline(transaction=False)
        for words in [("MULTI",), *commands, ("DISCARD",)]:
            pipeline.execute_command(*self._unparsed(words))
        for reply in await resolved(pipeline.execute(raise_on_error=False)):
            if isinstance(reply, Exception):
                raise reply

    def _client(self) -> Any:
        if self._redis is None:
            raise LockError("this stand-in has no data: give it a client, as in FakeLockfence(fakeredis.FakeRedis())")
        return self._redis

    def _unparsed(self, words: Sequence[Value]) -> Sequence[Value]:
        """redis-py converts the replies of commands that it knows by name, but not those of fenced writes."""
        return words if is_cluster(self._redis) else (self._encode(words[0]), *words[1:])

    def _as_in_resp2(self, reply: object) -> object:
        if isinstance(reply, dict):
            reply = [item for pair in reply.items() for item in pair]
        if isinstance(reply, list | set):
            return [self._as_in_resp2(each) for each in reply]
        if isinstance(reply, float):
            return self._redis.get_encoder().decode(repr(reply).removesuffix(".0").encode())
        return reply


def _accepted(reply: int | Failure, name: str) -> int:
    if isinstance(reply, Failure):
        raise Fenced(f"{reply.text}. Stop working.", name)
    return reply
