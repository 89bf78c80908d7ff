"""Who holds a lock, and how many wait for it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .messages import Failures, Port, Request, Steps, ask, failures, fields, pause
from .terms import Terms

SHOWN_BYTES = 8
FIRST_PAUSE, LONGEST_PAUSE = 0.001, 0.02
"""Seconds between the questions while the answers are open."""


@dataclass(frozen=True)
class LockInfo:
    """A snapshot of a held lock. If the lock has several holders, this describes the first.

    Attributes:
        holder: The holder's name, which is `host:pid` by default.
        token: The holder's fencing token. Never use it for your own writes.
        mode: "exclusive", "shared", or "limit" for a semaphore.
        limit: The maximum number of holders, or None for a shared lock.
        holders: The current number of holders.
        waiters: The number of waiters in the server's queue. Client processes may queue more locally.
        ttl: The seconds until the earliest lease expires, unless it is renewed.
        held_for: The seconds since the holder acquired the lock.
    """

    holder: str
    token: int
    mode: str
    limit: int | None
    holders: int
    waiters: int
    ttl: float
    held_for: float


def read_info(port: Port, terms: Terms) -> Steps[LockInfo | Failures | None]:
    """Returns None if the lock is free, and the failures if the answer depends on a server that has failed."""
    requests = yield from ask(port, terms.servers, terms.info(), terms.majority)
    if _is_open(terms, requests) and not terms.no_majority_without(len(failures(requests))):
        requests = yield from _ask_until_decided(port, terms, failures(requests))
    failed = failures(requests)
    if terms.no_majority_without(len(failed)) or _is_open(terms, requests):
        return failed
    held = _held_alike(requests)
    if len(held) < terms.majority:
        return None
    state = sorted(held, key=lambda state: state[b"token"])[(len(held) - 1) // 2]
    return LockInfo(
        holder=_name_in(state[b"owner"]),
        token=state[b"token"],
        mode=state[b"mode"].decode(),
        limit=state[b"limit"],
        holders=state[b"holders"],
        waiters=sum(fields(request.reply).get(b"waiters", 0) for request in requests),
        ttl=state[b"ttl-ms"] / 1000,
        held_for=state[b"held-ms"] / 1000,
    )


def _ask_until_decided(port: Port, terms: Terms, failed: Failures) -> Steps[list[Request]]:
    """A grant or a release may be on its way, so this keeps asking the servers that have answered.

    The others get one more request, which decides if they are only slow. No round waits for it, because they may hang.
    """
    quick = [server for server in terms.servers if server not in failed]
    slow = [port.send(server, terms.info()) for server in failed]
    end, seconds = port.now() + terms.timeout, FIRST_PAUSE
    looked, was_stalled = port.now(), False
    latest: dict[int, Request] = {}
    try:
        while True:
            yield from pause(port, seconds)
            # As in `gather`, the servers get their time again if this process has stalled.
            if port.now() > looked + terms.timeout / 2 and not was_stalled:
                end, was_stalled = port.now() + terms.timeout, True
            looked = port.now()
            is_last = port.now() >= max([end, *(request.due for request in slow if request.is_open)])
            for request in (yield from ask(port, quick, terms.info())):
                # A server that fails now keeps its earlier answer.
                if request.is_answered or request.server not in latest:
                    latest[request.server] = request
            requests = [*latest.values(), *slow]
            if is_last or not _is_open(terms, requests) or terms.no_majority_without(len(failures(requests))):
                return requests
            seconds = min(2 * seconds, LONGEST_PAUSE)
    finally:
        for request in slow:
            port.abandon(request)


def _is_open(terms: Terms, requests: list[Request]) -> bool:
    """Whether a holder has a majority only with the servers that have not answered."""
    held = len(_held_alike(requests))
    return held < terms.majority <= held + sum(not request.is_answered for request in requests)


def _held_alike(requests: list[Request]) -> list[dict[bytes, Any]]:
    """The most answers that name one holder. Shared holders may be in another order at each server."""
    by_owner: dict[bytes | None, list[dict[bytes, Any]]] = {}
    for request in requests:
        state = fields(request.reply)
        if state.get(b"state") == b"held":
            by_owner.setdefault(None if state[b"mode"] == b"shared" else state[b"owner"], []).append(state)
    return max(by_owner.values(), key=len, default=[])


def _name_in(owner: bytes) -> str:
    """Never the whole owner, which is enough to release the lock."""
    name = owner.rpartition(b"/")[0].decode(errors="replace")
    return name or owner[: min(SHOWN_BYTES, len(owner) // 2)].decode(errors="replace") + "…"
