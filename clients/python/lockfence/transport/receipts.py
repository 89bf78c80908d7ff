"""Deferred replies, from their arrival until the replicas have confirmed them.

Each receipt has one CONFIRM under way, on the connection that got the receipt. A CONFIRM covers only the replies that
arrived before it was sent, so later ones gather for the next.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from redis.crc import key_slot

from ..protocol.messages import Cause, Failure, Words
from .exchange import Connection, Errand, RequestExchange

CHECK = b"FENCE.CHECK"
ANY_TOKEN = b"1"
SLOTS_TRIED = 3


class Proof(NamedTuple):
    """What a reply still needs. Renewals with `min_replicas` also share their WAIT."""

    receipt: bytes | None
    wait: Words | None


class Result(NamedTuple):
    request: RequestExchange
    reply: object


@dataclass
class Batches:
    asked: list[Result] = field(default_factory=list)
    gathered: list[Result] = field(default_factory=list)
    slots_tried: int = 0


class Receipts:
    """`forbidden` collects the commands that the user may not run."""

    def __init__(self, connection: Connection, forbidden: set[bytes]) -> None:
        self.count = 0
        self._connection, self._forbidden = connection, forbidden
        self._batches: dict[Proof, Batches] = {}

    def __iter__(self) -> Iterator[RequestExchange]:
        return (result.request for each in self._batches.values() for result in each.asked + each.gathered)

    def add(self, request: RequestExchange, receipt: bytes | None, reply: object) -> None:
        proof = Proof(receipt, request.command.then)
        if any(proof):
            self._batches.setdefault(proof, Batches()).gathered.append(Result(request, reply))
            self.count += 1
        else:
            request.answered([reply])

    def confirm(self, now: float) -> None:
        """Sends a CONFIRM for each receipt that has none under way."""
        for proof, batches in list(self._batches.items()):
            if batches.asked:
                continue
            if not batches.gathered:
                del self._batches[proof]
                continue
            batches.asked, batches.gathered = batches.gathered, []
            key = batches.asked[0].request.command.key
            commands: list[Words] = [(CHECK, key, ANY_TOKEN, b"CONFIRM", proof.receipt)] if proof.receipt else []
            if proof.wait:
                commands.append(proof.wait)
            timeout = max(result.request.timeout for result in batches.asked)
            self._connection.send(Errand(commands, timeout, partial(self._settle, proof, batches)), now)

    def close(self, failure: Failure) -> None:
        requests, self._batches, self.count = list(self), {}, 0
        for request in requests:
            request.unconfirmed(failure)

    def _settle(self, proof: Proof, batches: Batches, replies: list[Any]) -> None:
        results, batches.asked = batches.asked, []
        refusal = replies[0] if proof.receipt and isinstance(replies[0], Failure) else None
        if refusal and refusal.code in ("MOVED", "ASK") and batches.slots_tried + 1 < SLOTS_TRIED:
            results = _set_other_slots_aside(results, batches)
        else:
            batches.slots_tried = 0
        self.count -= len(results)
        if refusal is None:
            for request, reply in results:
                request.answered([reply, replies[-1]] if proof.wait else [reply])
            return
        if refusal.code == "NOPERM":
            self._forbidden.add(CHECK)
        # Without a code: NOREPLICAS would say that nothing has changed.
        doubt = Failure(Cause.SILENT, f"the replicas have not confirmed it ({refusal.text})")
        for request, _ in results:
            request.unconfirmed(doubt)


def _set_other_slots_aside(results: list[Result], batches: Batches) -> list[Result]:
    """The key of the CONFIRM has left this node, but the other keys still lead here. Returns those that have left."""
    moved = key_slot(results[0].request.command.key)
    batches.slots_tried += 1
    batches.gathered[:0] = [result for result in results if key_slot(result.request.command.key) != moved]
    return [result for result in results if key_slot(result.request.command.key) == moved]
