"""Writes with a fencing token."""

from __future__ import annotations

import re
from collections.abc import Coroutine, Mapping
from datetime import datetime, timedelta
from typing import Any, Self

from redis.crc import key_slot
from redis.exceptions import LockError

from .errors import Fenced, LockHeld, LockLost, NoQuorum, as_text
from .options import Duration, lease_ms
from .protocol.script import Check
from .transaction import Commands, Transaction, run_script
from .transport.aio import AsyncDrivers
from .transport.blocking import BlockingDrivers
from .transport.clients import Name, Value, is_cluster, is_error, is_for_asyncio
from .transport.driver import Drivers, complete, resolved

__all__ = ["Fence", "Fenced", "Fences", "LockHeld", "LockLost", "NoQuorum", "Writer"]

# A cluster client knows the server's commands, and refuses others by itself.
UNKNOWN_COMMAND = re.compile(r"unknown command .FENCE\.|FENCE\.\w+ command doesn't exist", re.IGNORECASE)
DRIVERS_ATTRIBUTE = "_lockfence_drivers"


class Writer:
    """Writes that the server rejects once another client has had the lock. With an asyncio client, await them."""

    redis: Any
    _check = Check.FENCE

    def write(self, key: Name, value: Value, **options: Any) -> Any:
        """`redis.set(key, value, …)` with its options, such as `ex=60` or `nx=True`."""
        return self._result(self._write(key, value, *_set_options(options)))

    def call(self, command: str, *arguments: Value) -> Any:
        """Any other command that changes data: `call("HSET", key, field, value)`. redis-py sends a command again if its
        connection breaks: an `INCRBY` may then count twice. A transaction is never sent again."""
        return self._result(self._call(*command.split(), *arguments))

    def check(self) -> Any:
        """Raises `Fenced` if a write would. Use it just before an effect elsewhere, such as an email."""
        return self._result(self._check_tokens())

    def transaction(self) -> Transaction:
        """For `with … as tx: tx.call(…)`: checks every token and runs the commands in one step, or changes nothing."""
        self._require_data()
        return Transaction(self._commit, self._is_async)

    def _tokens(self) -> Mapping[str, int]:
        raise NotImplementedError

    @property
    def _is_async(self) -> bool:
        return is_for_asyncio(self.redis)

    def _result(self, work: Coroutine[Any, Any, Any]) -> Any:
        return work if self._is_async else complete(work)

    def _require_data(self) -> None:
        if self.redis is None:
            raise LockError("the servers of a quorum hold no data: use lock.fence(redis)", next(iter(self._tokens())))

    def _known_drivers(self) -> Drivers | None:
        """They are kept in the client's pool, so that its fences share them and they end with it."""
        found = getattr(getattr(self.redis, "connection_pool", self.redis), DRIVERS_ATTRIBUTE, None)
        return found if isinstance(found, Drivers) else None

    def _data_drivers(self) -> Drivers:
        self._require_data()
        drivers = self._known_drivers()
        if drivers is None:
            drivers = AsyncDrivers([self.redis]) if self._is_async else BlockingDrivers([self.redis])
            setattr(getattr(self.redis, "connection_pool", self.redis), DRIVERS_ATTRIBUTE, drivers)
        return drivers

    async def _commit(self, commands: Commands) -> list[Any]:
        return await run_script(self._data_drivers().current(), self._check, self._tokens(), commands)

    async def _write(self, *arguments: Value) -> Any:
        return (await self._commit([("SET", *arguments)]))[0]

    async def _call(self, *words: Value) -> Any:
        return (await self._commit([words]))[0]

    async def _check_tokens(self) -> Any:
        await self._commit([])
        return max(self._tokens().values())


class Fence(Writer):
    """Writes under one token. On a server without the module, a script checks it."""

    _is_plain = False
    _former_name: str | None = None

    def __init__(self, redis: Any, name: str, token: int = 0) -> None:
        self.redis, self.name, self.token = redis, name, token

    def advance(self, expiry: Duration | None = None) -> Any:
        """Refuses all earlier holders from now on. With `expiry`, the fence's key is deleted after that time."""
        return self._result(self._advance(expiry))

    @classmethod
    def _of_lock(cls, redis: Any, lock_name: object, token: int) -> Self:
        """For bytes or an enum, earlier releases use a key such as `fence:b'name'`. The fence then has both keys."""
        name, former = f"fence:{as_text(lock_name)}", f"fence:{lock_name}"
        fence = cls(redis, name, token)
        has_two_keys = former != name and not isinstance(lock_name, memoryview)  # that one prints its address
        if has_two_keys and (not is_cluster(redis) or key_slot(former.encode()) == key_slot(name.encode())):
            fence._former_name = former
        return fence

    def _tokens(self) -> Mapping[str, int]:
        return dict.fromkeys([self.name, self._former_name or self.name], self.token)

    async def _advance(self, expiry: Duration | None) -> Any:
        if self._former_name:
            for name in self._tokens():  # one by one: the script would create strings, which `FENCE.*` rejects
                await Fence(self.redis, name, self.token)._advance(expiry)
            return self.token
        expiry_ms = None if expiry is None else lease_ms("expiry", expiry)
        reply = await self._send("FENCE.ADVANCE", *(("PX", expiry_ms) if expiry_ms else ()))
        if reply is not NotImplemented:
            return reply
        await run_script(self._data_drivers().current(), Check.ADVANCE, self._tokens(), [], expiry_ms)
        return self.token

    async def _write(self, *arguments: Value) -> Any:
        reply = await self._send("FENCE.WRITE", *arguments)
        return await super()._write(*arguments) if reply is NotImplemented else reply

    async def _call(self, *words: Value) -> Any:
        reply = await self._send("FENCE.CALL", *words)
        return await super()._call(*words) if reply is NotImplemented else reply

    async def _check_tokens(self) -> Any:
        reply = await self._send("FENCE.CHECK")
        return await super()._check_tokens() if reply is NotImplemented else reply

    async def _send(self, command: str, *arguments: Value) -> Any:
        """Sends one of the module's commands through the user's client. NotImplemented: this takes the script."""
        self._require_data()
        drivers = self._known_drivers()
        if self._is_plain or self._former_name or (drivers and drivers.servers.lacks_module):
            return NotImplemented
        if drivers:
            await resolved(drivers.servers.leave_old_primary())
        try:
            return await resolved(self.redis.execute_command(command, self.name, self.token, *arguments))
        except Exception as error:
            # WRONGTYPE: the lock's key was overwritten. Writes can also get it because of their data.
            codes = ("FENCED", "WRONGTYPE") if command == "FENCE.CHECK" else "FENCED"
            if is_error(error, "ResponseError") and str(error).startswith(codes):
                raise Fenced(f"{error}. Stop working.", self.name) from None
            if self._check is Check.LOCK or not self._turns_plain(command, error):
                raise
        return NotImplemented

    def _turns_plain(self, command: str, error: Exception) -> bool:
        if UNKNOWN_COMMAND.match(str(error)):
            self._is_plain = self._data_drivers().servers.lacks_module = True
        elif command == "FENCE.ADVANCE":
            # WRONGTYPE: the fence is from before the server got the module.
            self._is_plain = is_error(error, "NoPermissionError") or str(error).startswith("WRONGTYPE")
        return self._is_plain


class Fences(Writer):
    """The fences of a group of locks on one server. Each write checks them all."""

    def __init__(self, redis: Any, tokens: Mapping[str, int]) -> None:
        self.redis, self.tokens = redis, tokens

    def _tokens(self) -> Mapping[str, int]:
        return self.tokens


def _set_options(options: dict[str, Any]) -> list[Value]:
    words: list[Value] = []
    for name, value in options.items():
        if isinstance(value, timedelta) and name.lower() in ("ex", "px"):
            words += ["px", value // timedelta(milliseconds=1)]
        elif isinstance(value, datetime) and name.lower() in ("exat", "pxat"):
            words += ["pxat", int(1000 * value.timestamp())]
        elif value is True:
            words.append(name)
        elif value is not None and value is not False:
            words += [name, value]
    return words
