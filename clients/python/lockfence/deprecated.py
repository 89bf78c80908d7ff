"""Released functions that locks no longer use. They stay for programs that import them."""

from __future__ import annotations

import asyncio
import os
import re
import threading
from asyncio import AbstractEventLoop, new_event_loop, run_coroutine_threadsafe
from collections.abc import Callable, Coroutine
from functools import wraps
from inspect import signature
from typing import Any, ParamSpec, TypeVar

import redis
import redis.asyncio as aio
from redis import exceptions as errors
from redis.asyncio.cluster import ClusterNode

from .transport.clients import keepalive_settings

P = ParamSpec("P")
T = TypeVar("T")
_loops: dict[int, AbstractEventLoop] = {}  # by process: one that was forked needs its own
_starting = threading.Lock()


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
