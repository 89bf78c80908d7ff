"""Several commands under one or several tokens, in one step."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Self

from redis.exceptions import LockError

from .errors import Fenced
from .protocol.messages import Failure
from .protocol.script import Check, ScriptCall
from .transport.clients import Adapter, Value
from .transport.driver import Driver, complete

Commands = Sequence[Sequence[Value]]

LEAST_TIMEOUT = 5.0
TIMEOUT_IF_UNLIMITED = 60.0


class Transaction:
    """Collects commands. When its block ends without an error, the server checks every token and runs them all."""

    def __init__(self, commit: Callable[[Commands], Coroutine[Any, Any, list[Any]]], is_async: bool) -> None:
        self._commit, self._is_async = commit, is_async
        self._commands: list[Sequence[Value]] | None = None  # while the block runs
        self._results: list[Any] | None = None

    @property
    def results(self) -> list[Any]:
        """The reply to each command, after the block."""
        if self._results is None:
            raise LockError("a transaction has results only after its block has ended without an error")
        return self._results

    def call(self, command: str, *arguments: Value) -> None:
        """Adds a command. With asyncio too, there is nothing to await."""
        if self._commands is None:
            raise LockError("a transaction takes commands only inside its `with` block")
        self._commands.append((*command.split(), *arguments))

    def __enter__(self) -> Self:
        return self._begin(is_async=False)

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        complete(self.__aexit__(kind, error, trace))

    async def __aenter__(self) -> Self:
        return self._begin(is_async=True)

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        commands, self._commands = self._commands, None
        if kind is None:
            self._results = await self._commit(commands or [])

    def _begin(self, is_async: bool) -> Self:
        if is_async != self._is_async:
            raise TypeError(f"this transaction needs `{'async with' if self._is_async else 'with'}`")
        if self._commands is not None:
            raise LockError("this transaction has begun already")
        self._commands, self._results = [], None
        return self


async def run_script(
    driver: Driver, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None = None
) -> list[Any]:
    """Uses our own connections: redis-py would send a transfer again if the connection broke."""
    servers, client = driver.servers, driver.servers.clients[0]
    keys = {client.encode(name): token for name, token in tokens.items()}
    call = ScriptCall(check, keys, [tuple(map(client.encode, command)) for command in commands], expiry_ms)
    timeout = max(client.timeout or TIMEOUT_IF_UNLIMITED, LEAST_TIMEOUT)
    request = await driver.run(partial(call.run, is_loaded=servers.has_script, timeout=timeout))
    reply = request.reply
    if not isinstance(reply, Failure):
        servers.has_script = True
        return [_decoded(client, each) for each in reply]
    if reply.code == "FENCED":
        raise Fenced(f"{reply.text}. Stop working.", next(iter(tokens)))
    if request.is_in_doubt:
        raise client.errors.ConnectionError(f"{reply.text}: the transaction may or may not have run")
    if reply.code == "CROSSSLOT":
        advice = "" if "braces" in reply.text else ": give all locks and their data the same part in braces"
        raise client.errors.ClusterCrossSlotError(reply.text + advice)
    raise client.error_for(reply)


def _decoded(client: Adapter, reply: object) -> object:
    return [_decoded(client, each) for each in reply] if isinstance(reply, list) else client.decode(reply)
