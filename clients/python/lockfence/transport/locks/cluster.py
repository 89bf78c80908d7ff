"""The node of a cluster that has a key. Of different answers, those with the highest epoch count."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from redis.crc import key_slot

from ...protocol.messages import Cause, Failure, Port, Request, Steps
from ..clients import Adapter, Address, Cluster
from .voter import EPOCH_MEMORY, Endpoint, MovingServer, Send, explained, question

NODES_ASKED = 3
SPARE_KEYS = 3
"""A resharding moves many slots, so the slot of a spare key may have moved too."""
SLOT_BITS = 14
"""The numbers with this many binary digits, at the end of a hash tag, lead to each slot once."""
HASH_TAG = re.compile(rb"[^{]*\{[^}]+(?=\})")


class Slots(NamedTuple):
    first: int
    last: int
    primary: Address


class View(NamedTuple):
    """What one node knows. If it is cut off from the majority, it has an older epoch and reports a failure."""

    epoch: int
    is_up: bool
    slots: list[Slots]
    nodes: set[Address]


class ClusterServer(MovingServer):
    UNCOVERED = Failure(Cause.REFUSED, "no node of the cluster is known for the key's slot")

    def __init__(self, client: Adapter, cluster: Cluster) -> None:
        super().__init__(client)
        self._cluster = cluster
        self._nodes = cluster.seeds  # the first ones are asked
        self._slots: list[Slots] = []
        self._newest = (0, 0.0)  # an epoch, and until when older ones are ignored
        self._may_ask_epoch = True
        self._failure = self.UNCOVERED

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        slot, slots = key_slot(key), self._slots
        index = bisect_right(slots, slot, key=lambda each: each.first) - 1
        return (
            Endpoint(self.client, slots[index].primary) if index >= 0 and slot <= slots[index].last else self._failure
        )

    def primaries(self) -> set[Address]:
        return {each.primary for each in self._slots}

    def spare_keys(self, key: bytes, primary: Address | None) -> Iterator[bytes]:
        """Keys in other slots of `primary`. Each is `key` with a number, so that the user's permissions cover it."""
        slots = {slot for each in self._slots if each.primary == primary for slot in range(each.first, each.last + 1)}
        slots.discard(key_slot(key))
        end = tag.end() if (tag := HASH_TAG.match(key)) else len(key)
        keys = (key[:end] + f"{number:0{SLOT_BITS}b}".encode() + key[end:] for number in range(2**SLOT_BITS))
        return islice((spare for spare in keys if key_slot(spare) in slots), min(SPARE_KEYS, len(slots)))

    def redirected(self, failure: Failure, asked: Address) -> Endpoint:
        """Where MOVED or ASK points."""
        host, _, port = failure.text.split()[2].rpartition(":")
        return Endpoint(self.client, self._address([host.encode(), port], asked))

    def discover(self, port: Port, send: Send) -> Steps[None]:
        asked: dict[Address, Request] = {}
        yield from self._ask(port, send, self._nodes[:NODES_ASKED] if self._slots else self._nodes, asked)
        if not any(view.is_up for view in self._views(asked).values()):
            # They may be cut off, or have been replaced while no lock was in use. The user's client may know others.
            others = [node for node in dict.fromkeys([*self._cluster.known_nodes(), *self._nodes]) if node not in asked]
            if others:
                yield from self._ask(port, send, others, asked)

    def _ask(self, port: Port, send: Send, nodes: list[Address], asked: dict[Address, Request]) -> Steps[None]:
        command = question((b"CLUSTER", b"SLOTS"), then=(b"CLUSTER", b"INFO") if self._may_ask_epoch else None)
        asked |= {node: send(Endpoint(self.client, node), command) for node in nodes}
        learn = partial(self._learn, asked, port.now())
        yield from self._gather(port, [asked[node] for node in nodes], bool(self._slots), learn)

    def _learn(self, asked: dict[Address, Request], now: float) -> None:
        self._failure = explained(self.UNCOVERED, list(asked.values()))
        current = self._current(self._views(asked), now)
        nodes = set(self._nodes)
        if current:
            maps = [view.slots for view in current.values()]
            self._slots = max(maps, key=maps.count)
            nodes = {node for view in current.values() for node in view.nodes}
        useless = [node for node in asked if node not in current]
        kept = [node for node in self._nodes if node not in useless and (node in nodes or node in self._cluster.seeds)]
        self._nodes = list(dict.fromkeys([*current, *kept, *nodes.difference(useless), *useless]))

    def _views(self, asked: dict[Address, Request]) -> dict[Address, View]:
        views = {}
        for node, request in asked.items():
            if request.is_answered:
                has_epoch = bool(request.reply) and isinstance(request.reply[-1], bytes | Failure)
                rows, info = request.reply if has_epoch else (request.reply, b"")
                if isinstance(info, Failure):
                    self._may_ask_epoch, info = info.cause is not Cause.FINAL, b""
                if rows:
                    views[node] = self._view(node, rows, info)
        return views

    def _view(self, asked: Address, rows: list[Any], info: bytes) -> View:
        epoch = re.search(rb"cluster_current_epoch:(\d+)", info)
        return View(
            epoch=int(epoch[1]) if epoch else 0,
            is_up=b"cluster_state:fail" not in info,
            slots=sorted(Slots(first, last, self._address(primary, asked)) for first, last, primary, *_ in rows),
            nodes={self._address(node, asked) for row in rows for node in row[2:]},
        )

    def _current(self, views: dict[Address, View], now: float) -> dict[Address, View]:
        known, until = self._newest
        best = max(((view.epoch, view.is_up) for view in views.values()), default=None)
        if best is None or (best[0] < known and now < until):
            return {}
        self._newest = (best[0], now + EPOCH_MEMORY)
        return {node: view for node, view in views.items() if (view.epoch, view.is_up) == best}

    def _address(self, node: list[Any], asked: Address) -> Address:
        """An empty host means the one that was asked."""
        return self._cluster.remap((node[0].decode() if node[0] else asked[0], int(node[1])))
