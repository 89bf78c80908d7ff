"""Released names that locks no longer use. They stay for programs that import them."""

from __future__ import annotations

import asyncio
import os
import re
import threading
from asyncio import AbstractEventLoop, new_event_loop, run_coroutine_threadsafe
from collections.abc import Callable, Coroutine, Sequence
from functools import wraps
from inspect import signature
from time import monotonic
from types import UnionType
from typing import Any, ParamSpec, TypeVar, get_args
from weakref import WeakKeyDictionary

import redis
import redis.asyncio as aio
from redis import exceptions as errors
from redis.asyncio.cluster import ClusterNode

from .backend import Backend
from .transport.clients import is_for_asyncio, keepalive_settings

P = ParamSpec("P")
T = TypeVar("T")
_loops: dict[int, AbstractEventLoop] = {}  # by process: one that was forked needs its own
_starting = threading.Lock()

Answers = dict[int, Any]  # by server: its reply, or the exception that came instead
SILENCE = errors.TimeoutError("no answer in time")


class AskedServers:
    """`Servers.ask`. Its replies and errors are those of redis-py, so it has clients of its own."""

    def __init__(self, clients: list[Any]) -> None:
        self._clients = clients
        self._own: WeakKeyDictionary[AbstractEventLoop, list[Any]] = WeakKeyDictionary()
        self.majority = len(clients) // 2 + 1
        self.patience = 5 if len(clients) == 1 else 1  # seconds that a server has to answer

    async def ask(self, command: tuple[Any, ...], seconds: float, servers: Sequence[int] | None = None) -> Answers:
        """Asks all servers at once, or some. After a majority has answered, the others get three times as long."""
        servers = range(len(self._clients)) if servers is None else servers
        if len(servers) == 1:
            return {servers[0]: await self._ask(servers[0], command, seconds)}
        start = monotonic()
        tasks = {server: asyncio.create_task(self._ask(server, command, seconds)) for server in servers}
        late = set(tasks.values())
        while late and (left := start + seconds - monotonic()) > 0:
            _, late = await asyncio.wait(late, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            answered = [task for task in set(tasks.values()) - late if not isinstance(task.result(), Exception)]
            if len(answered) >= self.majority:
                seconds = min(seconds, 3 * (monotonic() - start) + 0.01)
        return {server: task.result() if task.done() else SILENCE for server, task in tasks.items()}

    async def _ask(self, server: int, command: tuple[Any, ...], seconds: float) -> Any:
        loop = asyncio.get_running_loop()
        if loop not in self._own:
            self._own[loop] = [own_client(client) for client in self._clients]
        try:
            async with asyncio.timeout(seconds):
                return await self._own[loop][server].execute_command(*command)
        except TimeoutError:
            return SILENCE
        except (errors.RedisError, errors.RedisClusterException) as error:
            return error

    async def close(self) -> None:
        if self._own:  # locks for threads close without an event loop
            for client in self._own.pop(asyncio.get_running_loop(), []):
                await client.aclose()


class Servers(Backend, AskedServers):
    """One client, or several of independent servers. `kind` is a class of clients, for threads or for asyncio."""

    def __init__(self, clients: Any, kind: type | UnionType) -> None:
        clients = list(clients) if isinstance(clients, Sequence) else [clients]
        Backend.__init__(self, clients, is_async=any(map(is_for_asyncio, get_args(kind) or [kind])))
        AskedServers.__init__(self, clients)

    def __len__(self) -> int:
        return len(self._clients)

    async def close(self) -> None:
        await self.drivers.current().close()
        await super().close()


def in_background(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """The same method for threads."""

    @wraps(method)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        with _starting:
            if os.getpid() not in _loops:
                _loops[os.getpid()] = new_event_loop()
                threading.Thread(target=_loops[os.getpid()].run_forever, name="lockfence", daemon=True).start()
        ended = threading.Event()

        async def work() -> T:
            try:
                return await method(*args, **kwargs)
            finally:
                ended.set()

        future = run_coroutine_threadsafe(work(), _loops[os.getpid()])
        try:
            return future.result()
        except BaseException:  # a KeyboardInterrupt, for example
            future.cancel()
            ended.wait(5)  # the process may end now, but must not leave a lock behind
            raise

    return run


async def finish(work: Callable[[], Coroutine[Any, Any, object]]) -> None:
    """Runs `work` to its end even if the caller is cancelled."""
    task = asyncio.create_task(work())
    try:
        await asyncio.shield(task)
    finally:
        await asyncio.wait([task])
        if task.cancelled():  # the end of asyncio.run cancels all tasks
            await work()


def own_client(client: Any) -> Any:
    """An asyncio client for the servers of `client`, which may be any of redis-py's."""
    if isinstance(client, redis.RedisCluster | aio.RedisCluster):
        users = client.get_connection_kwargs()
        tls = bool(users.get("ssl", any(name.startswith("ssl_") for name in users)))
        tls = tls or issubclass(users.get("connection_class") or object, redis.SSLConnection | aio.SSLConnection)
        nodes = [ClusterNode(node.host, node.port) for node in client.nodes_manager.startup_nodes.values()]
        return aio.RedisCluster(startup_nodes=nodes, ssl=tls, **own_settings(users, aio.RedisCluster))
    pool = client.connection_pool
    settings = own_settings(pool.connection_kwargs, aio.SSLConnection)
    tls = issubclass(pool.connection_class, redis.SSLConnection | aio.SSLConnection)
    if hasattr(pool, "sentinel_manager"):
        manager: Any = aio.Sentinel([], pool.sentinel_manager.min_other_sentinels)
        manager.sentinels = [own_client(sentinel) for sentinel in pool.sentinel_manager.sentinels]
        return manager.master_for(pool.service_name, ssl=tls, **settings)
    kind = aio.UnixDomainSocketConnection if "path" in settings else aio.SSLConnection if tls else aio.Connection
    return aio.Redis.from_pool(aio.ConnectionPool(kind, **settings))


def own_settings(users: dict[str, Any], kind: type) -> dict[str, Any]:
    wanted = {"host", "port", "path", "db", "username", "password", "credential_provider", "client_name"}
    wanted |= {name for name in signature(kind).parameters if name.startswith("ssl_")}
    settings = {name: value for name, value in users.items() if name in wanted}
    if "path" not in settings:
        settings |= keepalive_settings()
    return settings | {"socket_timeout": None, "socket_connect_timeout": 5, "max_connections": 2**31}


def is_final(error: Exception) -> bool:
    """Whether asking again is of no use: the server will always refuse."""
    if type(error) is not errors.ResponseError:
        return isinstance(error, errors.NoPermissionError | errors.AuthenticationError | errors.DataError)
    # redis-py removes the code ERR, but not NOREPLICAS, for example. MINTOKEN is refused for a while after a restart.
    code = re.match("[A-Z]{4,}", str(error))
    return not code or code[0] in ("WRONGTYPE", "EXHAUSTED")
