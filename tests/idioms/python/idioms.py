"""The idioms on redis-py, django-redis and python-redis-lock, and their ports. program.py describes the protocol."""

import gc
import logging
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import django
import redis
import redis_lock
from django.conf import settings
from django.core.cache import caches
from django.db import transaction
from django_redis import get_redis_connection
from redis.exceptions import LockError

from lockfence import Lockfence

LIBRARY, SIDE, IDIOM, FORM, PORT, TTL = *sys.argv[1:6], int(sys.argv[6])
URL = f"redis://127.0.0.1:{PORT}"
TIMEOUT = None if IDIOM == "no_timeout" and FORM != "expiring" else TTL
FORMS: dict[str, dict[str, Any]] = {
    "renewed": {},
    "expiring": {"renew": False},
    "marker": {"hold_at_least": TTL},
    "optional": {"renew": TIMEOUT is None},
    "checked": {},
    "extended": {},
}
CALLS = 20

settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
client = get_redis_connection("default") if LIBRARY == "django" else redis.Redis.from_url(URL)
locks = Lockfence(client)


class WorkFailed(Exception):
    pass


def work() -> None:
    print("working", flush=True)
    if input() == "throw":
        raise WorkFailed


def new_lock(name: str) -> Any:
    """A lock that does not wait."""
    if SIDE == "new":
        name = "lock:" + caches["default"].make_key(name) if LIBRARY == "django" else name
        return locks.lock(name, timeout=TIMEOUT, blocking=False, **FORMS[FORM])
    if LIBRARY == "django":
        return caches["default"].lock(name, timeout=TTL, blocking=False)
    if LIBRARY == "python-redis-lock":
        return redis_lock.Lock(client, name, expire=TTL, blocking=False)
    return client.lock(name, timeout=TIMEOUT, blocking=False)


def skip(name: str) -> str:
    with suppress(LockError, redis_lock.NotAcquired), new_lock(name):
        work()
        return "ran"
    return "skipped"


def holding(rest: Callable[[Any], str | None]) -> Callable[[str], str]:
    """Makes an idiom that begins with a non-blocking acquire."""

    def idiom(name: str) -> str:
        lock = new_lock(name)
        return (rest(lock) or "ran") if lock.acquire(blocking=False) else "skipped"

    return idiom


@holding
def guard(lock: Any) -> None:
    try:
        work()
    finally:
        if lock.owned():
            lock.release()


@holding
def forget(lock: Any) -> None:
    work()
    lock.release()


@holding
def marker(lock: Any) -> None:
    if SIDE == "new":
        lock.release()
    work()


@holding
def ignore(lock: Any) -> None:
    try:
        work()
    finally:
        try:
            lock.release()
        except redis.RedisError as error:
            logging.warning("the release failed: %s", error)


@holding
def on_commit(lock: Any) -> None:
    with transaction.atomic():
        transaction.on_commit(lock.release)
        work()


@holding
def delete(lock: Any) -> None:
    try:
        work()
    finally:
        client.delete(lock.name)


@holding
def exists(lock: Any) -> str:
    try:
        work()
    finally:
        lock.release()
    return "ran, and the key exists" if client.exists(lock.name) else "ran"


@holding
def token(lock: Any) -> None:
    try:
        client.set("task", lock.local.token)
        work()
    finally:
        lock.release()


@holding
def lead(lock: Any) -> str:
    """In the original, only the renewal stops the loop."""
    with suppress(LockError):
        while True:
            if SIDE == "old":
                lock.reacquire()
            elif FORM == "extended":
                lock.extend()
            elif FORM == "checked" and lock.lost:
                break
            work()
    return "stepped down"


def no_timeout(name: str) -> str:
    return skip(name)


def get(name: str) -> str:
    return "skipped" if client.get(name) else skip(name)


def reuse(name: str) -> str:
    """The object's previous lease has ended without a release."""
    lock = new_lock(name)
    if lock.acquire():
        client.delete(name)
    with suppress(LockError), lock:
        work()
        return "ran"
    return "skipped"


def per_call(name: str) -> str:
    def own_lock(name: str) -> Any:
        own = redis.Redis.from_url(URL)
        return (Lockfence(own) if SIDE == "new" else own).lock(name, timeout=TTL, blocking=False)

    with suppress(LockError), own_lock(name):
        for _ in range(CALLS):
            with own_lock("other"):
                pass
        for _ in range(20):  # a dropped client's connection stays open for a moment
            gc.collect()
            connections = client.info("clients")["connected_clients"]
            if connections < CALLS:
                break
            time.sleep(0.1)
        work()
        return "ran" if connections < CALLS else "leaked connections"
    return "skipped"


def outcome(name: str) -> str:
    try:
        return globals()[IDIOM](name)
    except WorkFailed:
        return "work failed"
    except Exception as error:
        return f"raised {error!r}"


print("ready", flush=True)
for line in sys.stdin:
    print(outcome(line.strip()), flush=True)
