"""Connections to the servers.

Locks have their own, to the servers of the user's clients. A lock that waits blocks its connection, and the clients'
timeouts, retries and pools were chosen for other commands.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Sequence
from inspect import signature
from time import monotonic
from typing import Any
from weakref import WeakKeyDictionary

import redis
import redis.asyncio as aio
from redis import exceptions as errors
from redis.asyncio.cluster import ClusterNode

Answers = dict[int, Any]  # by server: its reply, or the exception that came instead
SILENCE = errors.TimeoutError("no answer in time")
KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPALIVE": 5, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}  # each system knows some


class Servers:
    """One server, or several independent ones. Each is behind one of the user's clients."""

    def __init__(self, clients: Any, kind: Any) -> None:
        self._clients = list(clients) if isinstance(clients, Sequence) else [clients]
        if not self._clients or not all(isinstance(client, kind) for client in self._clients):
            raise TypeError(f"Lockfence needs a client of this kind, or several: {kind}")
        self._own: WeakKeyDictionary[asyncio.AbstractEventLoop, list[Any]] = WeakKeyDictionary()
        self.client = self._clients[0] if len(self._clients) == 1 else None
        self.majority = len(self._clients) // 2 + 1
        self.patience = 5 if self.client else 1  # seconds that a server has to answer

    def __len__(self) -> int:
        return len(self._clients)

    async def ask(self, command: tuple[Any, ...], seconds: float, servers: Sequence[int] | None = None) -> Answers:
        """Asks all servers at once, or some. After a majority has answered, the others get three times as long."""
        servers = range(len(self)) if servers is None else servers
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
        for client in self._own.pop(asyncio.get_running_loop(), []):
            await client.aclose()


def own_client(client: Any) -> Any:
    """An asyncio client for the servers of `client`, which may be any of redis-py's."""
    if isinstance(client, redis.RedisCluster | aio.RedisCluster):
        users = client.get_connection_kwargs()
        tls = bool(users.get("ssl", any(name.startswith("ssl_") for name in users)))
        tls = tls or issubclass(users.get("connection_class", object), redis.SSLConnection | aio.SSLConnection)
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
        # A wait has no timeout: if the server's machine dies, only TCP notices.
        intervals = {getattr(socket, name): value for name, value in KEEPALIVE.items() if hasattr(socket, name)}
        settings |= {"socket_keepalive": True, "socket_keepalive_options": intervals}
    return settings | {"socket_timeout": None, "socket_connect_timeout": 5, "max_connections": 2**31}


def is_final(error: Exception) -> bool:
    """Whether asking again is of no use: the server will always refuse."""
    if type(error) is not errors.ResponseError:
        return isinstance(error, errors.NoPermissionError | errors.AuthenticationError | errors.DataError)
    # redis-py removes the code ERR, but not NOREPLICAS, for example. MINTOKEN is refused for a while after a restart.
    code = re.match("[A-Z]{4,}", str(error))
    return not code or code[0] in ("WRONGTYPE", "EXHAUSTED")
