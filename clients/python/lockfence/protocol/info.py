"""Who holds a lock, and how many wait for it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .messages import Failures, Port, Request, Steps, ask, failures, fields
from .terms import Terms

SHOWN_BYTES = 8


@dataclass(frozen=True)
class LockInfo:
    """A lock that is held. Of several holders it describes the first. Times are in seconds."""

    holder: str
    token: int
    mode: str  # "exclusive", "shared" or "limit"
    limit: int | None
    holders: int
    waiters: int
    ttl: float
    held_for: float


def read_info(port: Port, terms: Terms) -> Steps[LockInfo | Failures | None]:
    """Returns None if the lock is free, and the failures if the answer depends on a server that has failed."""
    requests = yield from ask(port, terms.servers, terms.info(), terms.majority)
    if _is_open(terms, requests) and not terms.no_majority_without(len(failures(requests))):
        requests = yield from ask(port, terms.servers, terms.info())  # the slower servers decide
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


def _is_open(terms: Terms, requests: list[Request]) -> bool:
    """Whether a holder has a majority only with the servers that have failed."""
    held = len(_held_alike(requests))
    return held < terms.majority <= held + len(failures(requests))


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
