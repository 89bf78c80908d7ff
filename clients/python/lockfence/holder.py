"""What a lock and a group of locks do, for threads and for asyncio. A lock is a holder with one member."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from redis.exceptions import LockError

from .errors import LockHeld, LockLost
from .fence import Fence, Fences
from .group import take_all
from .names import about, as_text
from .options import Duration
from .protocol.deadline import Deadline
from .sql import advance_all
from .state import LockState
from .transport.driver import resolved
from .use import Use

F = TypeVar("F", bound=Fences)


class Holder:
    def __init__(self, members: Sequence[LockState]) -> None:
        self.members = members
        self._refused = members[0]
        self._entering: dict[int, Use] = {}  # by caller: the block that is about to call `acquire`

    @property
    def use(self) -> Use | None:
        for member in self.members:  # a program may have released some of them
            if use := member.use:
                return use
        return None

    @property
    def lost(self) -> LockLost | None:
        return next(filter(None, (member.lost for member in self.members)), None)

    def is_held_by(self, use: Use | None) -> bool:
        """Whether it was acquired and not given back. It may be lost."""
        if use and not use.is_gathering:
            for member in self.members:
                if member.is_held:
                    return True
        return False

    async def acquire(self, use: Use, deadline: Deadline) -> bool:
        """After an exception, the caller must `abort`."""
        members = self.members
        for member in members:
            await member.claim(use)
        if len(members) > 1:
            refused = await take_all(members, use, deadline)
        else:
            refused = None if await members[0].take(use, deadline) else members[0]
        if refused:
            self._refused = refused
            await self.abort(use)
        return refused is None

    async def enter(self, use: Use, acquire: Callable[[], bool | Awaitable[bool]]) -> None:
        """Begins a `with` block. `acquire` is the public method, which programs override or wrap."""
        if self.members[0].is_resumed:
            self.members[0].enter_resumed(use)
            return
        try:
            self._entering[use.caller] = use
            acquired = acquire()
            if acquired is not True and not await resolved(acquired):
                raise LockHeld(f"{about(self._refused.name)} is held by another client", self._refused.name)
        finally:
            self._entering.pop(use.caller, None)

    def entering(self, caller: int) -> Use | None:
        """The block for which `acquire` has been called, if any."""
        return self._entering.pop(caller, None)

    async def end(self, use: Use | None, work_was_done: bool) -> None:
        errors: list[BaseException] = []
        for member in reversed(self.members):
            try:
                if use and member.use is use:
                    await member.end(work_was_done)
            except BaseException as error:  # also if the task is cancelled: the others must not stay renewed
                errors.append(error)
        if errors:
            raise min(errors, key=lambda error: isinstance(error, LockError))

    async def abort(self, use: Use | None, work_was_done: bool = False) -> None:
        if use:
            use.was_aborted = True  # if this is interrupted too, the next use completes it
            with suppress(LockError):
                await self.end(use, work_was_done)

    async def extend(self, additional_time: Duration | None, replace_ttl: bool) -> None:
        for member in self.members:
            await member.extend(additional_time, replace_ttl)

    async def owned(self) -> bool:
        return all([await member.owned() for member in self.members])

    def require_valid(self) -> None:
        for member in self.members:
            member.require_valid()

    async def fences(self, kind: type[F], redis: object, expiry: Duration | None, is_async: bool) -> F:
        for member in self.members:
            member.require_fence()
        each = [await member.fence(Fence, redis, None, expiry, is_async) for member in self.members]
        fences = kind(redis, {key: fence.token for fence in each for key in fence._tokens()})
        fences._known_store = each[0]._known_store
        return fences

    async def fence_sql(self, connection: object, may_await: bool) -> None:
        for member in self.members:
            member.require_fence()
        await advance_all(connection, {as_text(member.name): member.token for member in self.members}, may_await)
