"""A lockfence client on a plain driver, to port to a language without a library. README.md explains its rules.

client = connect("redis://127.0.0.1:7379")
with locked(client, "lock:{job}", ttl=30, wait=10) as lock:
    lock.call("INCR", "{job}:runs")
"""

import os
import secrets
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

# redis-py has classes for LOADING (a ConnectionError) and OOM, and leaves the other prefixes in the message.
TEMPORARY_ERRORS = (redis.ConnectionError, redis.TimeoutError, redis.OutOfMemoryError)
TEMPORARY_PREFIXES = ("UNCONFIRMED", "NOREPLICAS", "QUARANTINE", "QUEUEFULL", "LOCKLOST", "UNBLOCKED", "MISCONF")


class LockBusy(Exception):
    """Another client has the lock. A failure of the server raises the driver's error instead."""


def connect(url: str) -> redis.Redis:
    # The driver must not retry, or a write whose reply is lost runs twice.
    return redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0), socket_timeout=2)


def send_until(deadline: float, client: redis.Redis, *command: str | int) -> Any:
    """Repeats an idempotent command until the server answers it."""
    while True:
        try:
            return client.execute_command(*command)
        except redis.RedisError as error:
            is_temporary = isinstance(error, TEMPORARY_ERRORS) or str(error).startswith(TEMPORARY_PREFIXES)
            if not is_temporary or isinstance(error, redis.AuthenticationError) or time.monotonic() >= deadline:
                raise
        time.sleep(0.1)


class Lock:
    def __init__(self, client: redis.Redis, name: str, ttl: float) -> None:
        self.client, self.name, self.ttl = client, name, ttl
        self.owner = f"{socket.gethostname()}:{os.getpid()}/{secrets.token_hex(16)}"
        self.token: int | None = None
        self.held_until = 0.0

    def is_held(self) -> bool:
        """Stop working once this is false."""
        return time.monotonic() < self.held_until

    def call(self, *command: str | int) -> Any:
        """Sends a fenced command once. After UNCONFIRMED or a connection error, it may or may not have run."""
        return self.client.execute_command("FENCE.CALL", self.name, self.token, *command)

    def acquire(self, deadline: float) -> None:
        request = ("LOCK.ACQUIRE", self.name, self.owner, round(self.ttl * 1000))
        while self.token is None and time.monotonic() < deadline:
            self.token = send_until(deadline, self.client, *request, "WAIT", 500, "KEEP", 3000)
        # Only a request without KEEP tells a busy lock from a paused server.
        self.token = self.token or send_until(deadline, self.client, *request)
        if self.token is None:
            raise LockBusy(self.name)
        self.held_until = time.monotonic() + self.ttl  # only limits the first renewal, which measures the lease
        self.renew()

    def renew(self) -> None:
        sent = time.monotonic()
        reply = send_until(self.held_until, self.client, "LOCK.EXTEND", self.name, self.owner, round(self.ttl * 1000))
        # The lease counts from the request, less 1 % for clock drift. A late reply does not revive a lost lock.
        self.held_until = sent + self.ttl * 0.99 if reply == 1 and self.is_held() else 0.0

    def keep_renewing(self, done: threading.Event) -> None:
        with suppress(redis.RedisError):  # the lease then runs out, which is_held reports
            while self.is_held() and not done.wait(self.held_until - self.ttl * 2 / 3 - time.monotonic()):
                self.renew()


@contextmanager
def locked(client: redis.Redis, name: str, ttl: float, wait: float) -> Iterator[Lock]:
    """Holds the lock during the block. Times are in seconds."""
    lock, done = Lock(client, name, ttl), threading.Event()
    try:
        lock.acquire(time.monotonic() + wait)
        threading.Thread(target=lock.keep_renewing, args=[done], daemon=True).start()
        yield lock
    finally:
        done.set()
        # Also after a failed acquire, which may have left a lease or a queue position. The lease can last one more TTL.
        send_until(time.monotonic() + ttl, client, "LOCK.RELEASE", name, lock.owner)
