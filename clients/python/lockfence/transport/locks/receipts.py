"""Deferred replies, from their arrival until the replicas have confirmed them.

Each receipt has one CONFIRM under way, on the connection that got the receipt. A CONFIRM covers only the replies that
arrived before it was sent, so later ones gather for the next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from redis.crc import key_slot

from ...protocol.messages import Cause, Command, Failure, Port, Steps, Words, gather
from ...protocol.terms import LONG_TIMEOUT
from .. import clock
from .exchange import Connection, Errand, RequestExchange

CHECK = b"FENCE.CHECK"
ANY_TOKEN = b"1"
OTHER_SLOTS_TRIED = 2
NOT_OK = "CONFIRM was not answered with OK"

SpareKeys = Callable[[bytes], Iterable[bytes]]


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
    other_keys: Iterator[bytes] | None = None  # once the slot of the first key has moved


class Receipts:
    """`forbidden` collects the commands that the user may not run."""

    def __init__(self, connection: Connection, forbidden: set[bytes], spare_keys: SpareKeys | None = None) -> None:
        self.count = 0
        self._connection, self._forbidden, self._spare_keys = connection, forbidden, spare_keys
        self._batches: dict[Proof, Batches] = {}
        self._latest_renewals: WeakValueDictionary[Words, RequestExchange] = WeakValueDictionary()

    def __iter__(self) -> Iterator[RequestExchange]:
        return (result.request for each in self._batches.values() for result in each.asked + each.gathered)

    def note_renewal(self, request: RequestExchange) -> None:
        """Deferred or not. Only the latest renewal of a lease can be repeated without undoing another."""
        self._latest_renewals[_lease_of(request)] = request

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
            batches.asked, batches.gathered, batches.other_keys = batches.gathered, [], None
            self._ask(proof, batches, batches.asked[0].request.command.key, now)

    def close(self, failure: Failure) -> None:
        requests, self._batches, self.count = list(self), {}, 0
        for request in requests:
            request.unconfirmed(failure)

    def _ask(self, proof: Proof, batches: Batches, key: bytes, now: float) -> None:
        commands = [_confirmation(key, proof.receipt)] if proof.receipt else []
        if proof.wait:
            commands.append(proof.wait)
        requests = [result.request for result in batches.asked]
        self._connection.send(Errand(commands, requests, partial(self._settle, proof, batches)), now)

    def _settle(self, proof: Proof, batches: Batches, replies: list[Any]) -> None:
        refusal = _refusal(replies[0]) if proof.receipt else None
        if refusal and refusal.code in ("MOVED", "ASK"):
            batches.other_keys = batches.other_keys or self._other_keys(batches.asked)
            if (key := next(batches.other_keys, None)) is not None:
                self._ask(proof, batches, key, clock.now())
                return
        results, batches.asked = batches.asked, []
        self.count -= len(results)
        if refusal is None:
            for request, reply in results:
                request.answered([reply, replies[-1]] if proof.wait else [reply])
            return
        is_forbidden = refusal.code == "NOPERM" and not batches.other_keys  # a spare key says nothing about the locks'
        if is_forbidden:
            self._forbidden.add(CHECK)
        # Without a code: NOREPLICAS would say that nothing has changed.
        doubt = Failure(Cause.SILENT, f"the replicas have not confirmed it ({refusal.text})")
        for request, _ in results:
            if is_forbidden and self._latest_renewals.get(_lease_of(request)) is request:
                request.failed(doubt)  # which sends it again, now without DEFER
            else:
                request.unconfirmed(doubt)

    def _other_keys(self, results: list[Result]) -> Iterator[bytes]:
        """A key only routes the CONFIRM, so any key that this node still serves confirms all results."""
        keys = [result.request.command.key for result in results]
        moved, *others = {key_slot(key): key for key in keys}.values()
        yield from others[:OTHER_SLOTS_TRIED]
        if self._spare_keys:
            yield from self._spare_keys(moved)


def confirm_by_any(port: Port, keys: Sequence[bytes], receipt: bytes) -> Steps[bool]:
    """Whether one of the keys leads to a primary that confirms the receipt. All other primaries refuse it."""
    requests = [port.send(0, Command(key, _confirmation(key, receipt), LONG_TIMEOUT)) for key in keys]
    yield from gather(port, requests, LONG_TIMEOUT, enough=1)
    return any(request.reply == b"OK" for request in requests)


def _lease_of(request: RequestExchange) -> Words:
    """The lock and the owner."""
    return request.command.words[1:3]


def _confirmation(key: bytes, receipt: bytes) -> Words:
    return (CHECK, key, ANY_TOKEN, b"CONFIRM", receipt)


def _refusal(reply: object) -> Failure | None:
    if isinstance(reply, Failure):
        return reply
    return None if reply == b"OK" else Failure(Cause.REFUSED, NOT_OK)
