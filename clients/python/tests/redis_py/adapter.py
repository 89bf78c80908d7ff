"""Runs redis-py's own tests of locks on lockfence: a pytest plugin, for `./run-tests redis-py`.

What only redis-py has is added here: `reacquire`, and a key whose value is the owner and whose TTL is the lease.
"""

from __future__ import annotations

from math import ceil
from types import SimpleNamespace
from typing import Any

import pytest
import redis.lock

import lockfence

SCALE = 100
"""Leases are this many times longer than the tests think. Otherwise a stall of 0.1 to 0.5 s would decide some."""

HAS_END = "a lock without `timeout` also has an end: 30 s, and it is renewed"
RENEWED = "a lock is renewed for as long as it is held, so its time does not run out"
NO_POLLING = "the test counts the pauses between polls; here the server has a queue"
OWN_OWNER = "the owner is always drawn at random: a caller that chose it could use it twice"
RAISES = "`raise_on_release_error=False` does not exist: catch `LockLost`"
OWNER_FORMAT = "the owner is the holder's name and 16 random bytes, not a UUID"
RETRIES = "there is no `do_release`: a release that fails is retried in the background"
NO_EFFECT = "`extend` refuses a time of 0 or less, where redis-py reports success and does nothing"
DIFFERENT = {
    "test_lock": HAS_END,
    "test_extending_lock_with_no_timeout_raises_error": HAS_END,
    "test_reacquiring_lock_with_no_timeout_raises_error": HAS_END,
    "test_context_manager_reacquiring_lock_with_no_timeout_raises_error": HAS_END,
    "test_extend_lock_zero_additional_time_replace_ttl_raises_error": HAS_END,
    "test_extend_lock_zero_timeout_without_replace_raises_error": HAS_END,
    "test_reacquire_lock_zero_timeout_keeps_lock": HAS_END,
    "test_reacquire_lock": RENEWED,
    "test_context_manager_not_raise_on_release_lock_not_owned_error": RENEWED,
    "test_blocking_timeout": NO_POLLING,
    "test_context_manager_blocking_timeout": NO_POLLING,
    "test_lock_token": OWN_OWNER,
    "test_lock_token_thread_local_false": OWN_OWNER,
    "test_context_manager_not_raise_on_release_lock_error": RAISES,
    "test_default_token_is_random_uuid4": OWNER_FORMAT,
    "test_release_connection_error_preserves_lock_state": RETRIES,
    "test_release_does_not_clear_another_acquirers_token": RETRIES,
    "test_extend_lock_zero_timeout_replace_ttl_keeps_existing_ttl": NO_EFFECT,
    "test_extend_lock_negative_timeout_replace_ttl_keeps_existing_ttl": NO_EFFECT,
    "test_extend_lock_negative_additional_time_without_replace_keeps_existing_ttl": NO_EFFECT,
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if reason := DIFFERENT.get(item.name):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


class Lock(lockfence.Lock):
    def __init__(
        self,
        client: redis.Redis,
        name: str,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
    ) -> None:
        timeout = timeout and timeout * SCALE
        self.__dict__ = lockfence.Lockfence(client).lock(name, timeout, blocking, blocking_timeout).__dict__

    @property
    def local(self) -> SimpleNamespace:
        return SimpleNamespace(token=held.hold.owner if (held := self._acquisition) and held.is_held else None)

    def extend(self, additional_time: float | None = None, replace_ttl: bool = False) -> bool:
        return super().extend(additional_time and additional_time * SCALE, replace_ttl)

    def reacquire(self) -> bool:
        return self.extend()


def lease(client: redis.Redis, name: str) -> dict[str, Any] | None:
    """The lock's owner and lease, if it is held."""
    info = client.execute_command("LOCK.INFO", name) if client.type(name) == b"lockfence" else None
    return info if info and info[b"state"] == b"held" else None


class Redis(redis.Redis):
    def get(self, name: str) -> Any:
        return super().get(name) if self.type(name) == b"string" else (lease(self, name) or {}).get(b"owner")

    def set(self, name: str, value: str) -> Any:
        """The tests set a free key to play another holder."""
        if self.exists(name):
            return super().set(name, value)
        return self.execute_command("LOCK.ACQUIRE", name, value, 600_000)

    def pttl(self, name: str) -> int:
        found = lease(self, name)
        return ceil(found[b"ttl-ms"] / SCALE) if found else super().pttl(name)

    def ttl(self, name: str) -> int:
        return round(self.pttl(name) / 1000)


redis.lock.Lock = Lock
redis.Redis = redis.client.Redis = Redis
