"""The server with the data, to which fenced writes go.

They use the connections of locks where they can. The user's client would send a write again if its connection broke,
let one arrive after it has given up, and stay with an old primary.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from .errors import Fenced, partly_applied
from .protocol.messages import NO_ANSWER, Channel, Command, Failure, Request
from .protocol.script import Check, Script, ScriptCall
from .protocol.write import deliver
from .transport.aio import AsyncDrivers
from .transport.blocking import BlockingDrivers
from .transport.clients import Cluster, Value, can_connect_like, has_own_ways, is_for_asyncio, response_callback
from .transport.driver import Drivers, resolved
from .transport.servers import Servers

Commands = Sequence[Sequence[Value]]

# In seconds.
LEAST_TIMEOUT = 5.0
LONG_TIMEOUT = 60.0

POOL_ATTRIBUTE = "_lockfence_store"
REPEATABLE = ("FENCE.CHECK", "FENCE.ADVANCE")


class Store(Protocol):
    """Both methods raise the errors of the user's client. `run_script` also raises `Fenced` and `PartlyApplied`."""

    @property
    def lacks_module(self) -> bool: ...

    async def send(self, command: str, fence: str, token: int, *arguments: Value) -> Any:
        """One of the module's `FENCE` commands."""

    async def run_script(
        self, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None = None
    ) -> list[Any]: ...

    async def note_missing_module(self) -> None: ...


class ServerStore:
    def __init__(self, drivers: Drivers) -> None:
        self.lacks_module = False
        self._drivers, self._client = drivers, drivers.servers.clients[0]
        client, timeout = self._client, max(self._client.timeout or LONG_TIMEOUT, LEAST_TIMEOUT)
        self._script = Script(timeout, client.retries, is_cluster=isinstance(client.topology, Cluster))
        # A single write waits for as long as the client would with its retries.
        self._timeout = max(min((client.timeout or LONG_TIMEOUT) * (1 + client.retries), LONG_TIMEOUT), timeout)

    async def send(self, command: str, fence: str, token: int, *arguments: Value) -> Any:
        words = tuple(map(self._client.encode, (command, fence, token, *arguments)))
        sent = Command(words[1], words, self._timeout, Channel.DATA, is_repeatable=command in REPEATABLE)
        request = await self._drivers.current().run(partial(deliver, command=sent, retries=self._client.retries))
        if request.reply is NO_ANSWER:
            raise self._client.errors.TimeoutError(_explained(request, "write"))
        return await self._reply_to(request, "write")

    async def run_script(
        self, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None = None
    ) -> list[Any]:
        encode = self._client.encode
        keys = {encode(name): token for name, token in tokens.items()}
        call = ScriptCall(check, keys, [tuple(map(encode, command)) for command in commands], expiry_ms)
        request = await self._drivers.current().run(partial(self._script.run, call=call))
        if request.code == "FENCED":
            raise Fenced(f"{request.reply.text}. Stop working.", next(iter(tokens)))
        if request.code == "PARTIAL":
            _, number, text = request.reply.text.split(" ", 2)
            raise partly_applied(self._error_for(Failure.from_reply(text)), int(number))
        replies: list[Any] = await self._reply_to(request, "transaction")
        return replies

    async def note_missing_module(self) -> None:
        if not self._script.is_cluster:
            request = await self._drivers.current().run(self._script.look_for_proxy)
            if request.cause and not request.code:
                raise self._client.error_for(request.reply)
        self.lacks_module = True

    async def leave_old_primary(self) -> None:
        if leaving := self._drivers.servers.leave_old_primary():
            await resolved(leaving)

    async def _reply_to(self, request: Request, what: str) -> Any:
        if request.is_in_doubt:
            raise self._client.errors.ConnectionError(_explained(request, what))
        if request.cause:
            raise self._error_for(request.reply)
        await self.leave_old_primary()
        return self._client.decode(request.reply)

    def _error_for(self, failure: Failure) -> Exception:
        if failure.code != "CROSSSLOT":
            return self._client.error_for(failure)
        advice = "" if "braces" in failure.text else ": give all locks and their data the same part in braces"
        error: Exception = self._client.errors.ClusterCrossSlotError(failure.text + advice)
        return error


class ClientStore:
    """Chooses the way for each command, since a program may adapt its client at any time.

    The module's commands go through a pipeline, a wrapper or a client with ways of its own. Scripts never do.
    """

    def __init__(self, redis: Any, server: ServerStore | None) -> None:
        self._redis, self._server = redis, server

    @property
    def lacks_module(self) -> bool:
        return self._server is not None and self._server.lacks_module

    async def send(self, command: str, fence: str, token: int, *arguments: Value) -> Any:
        if self._server and not has_own_ways(self._redis):
            reply = await self._server.send(command, fence, token, *arguments)
            callback = response_callback(self._redis, command)
            return await resolved(callback(reply)) if callback else reply
        if self._server:
            await self._server.leave_old_primary()
        return await resolved(self._redis.execute_command(command, fence, token, *arguments))

    async def run_script(
        self, check: Check, tokens: Mapping[str, int], commands: Commands, expiry_ms: int | None = None
    ) -> list[Any]:
        return await (self._server or _server_store_of(self._redis)).run_script(check, tokens, commands, expiry_ms)

    async def note_missing_module(self) -> None:
        await (self._server or _server_store_of(self._redis)).note_missing_module()


def store_of(redis: object) -> Store:
    return ClientStore(redis, _server_store_of(redis) if can_connect_like(redis) else None)


def _server_store_of(redis: object) -> ServerStore:
    """It is kept in the client's pool, so that the client's fences share it and it ends with the client."""
    pool = getattr(redis, "connection_pool", redis)
    store = getattr(pool, POOL_ATTRIBUTE, None)
    if not isinstance(store, ServerStore):
        is_async = is_for_asyncio(redis)
        servers = Servers([redis], is_async)
        if is_async:  # the event loop keeps each open connection, which would keep the pool and this store
            servers.clients[0].refer_weakly()
        store = ServerStore((AsyncDrivers if is_async else BlockingDrivers)(servers))
        setattr(pool, POOL_ATTRIBUTE, store)
    return store


def _explained(request: Request, what: str) -> str:
    return f"{request.reply.text}: the {what} {'may or may not have' if request.is_sent else 'has not'} run"
