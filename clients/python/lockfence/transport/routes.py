"""Which address has a key: a fixed one, the primary that sentinels name, or a node of a cluster.

An old primary may hang, or answer as if nothing had happened. So a route that is in use asks others, twice a second.
All threads share a route; each of its updates is one assignment.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Any, NamedTuple

from redis.crc import key_slot

from ..protocol.messages import Cause, Command, Failure, Port, Request, Steps, Words, fields, gather
from .clients import CONNECT_TIMEOUT, Adapter, Address, Cluster, Sentinels

FRESH_FOR = 0.5
REFRESH_TIMEOUT = 0.4
EPOCH_MEMORY = 10.0
"""For how many seconds older news is ignored. Not for ever: sentinels that are set up anew count from 0."""
NODES_ASKED = 3


class Endpoint(NamedTuple):
    client: Adapter
    address: Address | None = None  # None: the client's own


Send = Callable[[Endpoint, Command], Request]


class Route:
    """The address of the user's client."""

    def __init__(self, client: Adapter) -> None:
        self.client = client
        self._own = Endpoint(client)

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        return self._own


class ChangingRoute(Route):
    def __init__(self, client: Adapter) -> None:
        super().__init__(client)
        self.fresh_until: float | None = None

    def discover(self, port: Port, send: Send) -> Steps[None]:
        """If nothing answers, the last known addresses stay."""
        raise NotImplementedError


class Primary(NamedTuple):
    epoch: int
    address: Address
    heard: float


class SentinelRoute(ChangingRoute):
    def __init__(self, client: Adapter, sentinels: Sentinels) -> None:
        super().__init__(client)
        self.primary: Primary | None = None
        self._sentinels = sentinels
        self._failure = self._unknown = Failure(Cause.SILENT, f'no sentinel names a primary for "{sentinels.service}"')

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        return Endpoint(self.client, self.primary.address) if self.primary else self._failure

    def discover(self, port: Port, send: Send) -> Steps[None]:
        # During a failover, only the second command names the promoted replica.
        service, now = self.client.encode(self._sentinels.service), port.now()
        command = _question((b"SENTINEL", b"MASTERS"), then=(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", service))
        requests = [send(Endpoint(sentinel), command) for sentinel in self._sentinels.clients]
        yield from _gather(port, requests, is_known=self.primary is not None)
        named = [found for each in requests if not each.cause and (found := self._named(each.reply, service, now))]
        known = self.primary
        if known and now < known.heard + EPOCH_MEMORY:
            named.append(known)
        if named:
            self.primary = max(named, key=lambda primary: primary.epoch)
        else:
            self._failure = _explained(self._unknown, requests)

    def _named(self, replies: list[Any], service: bytes, now: float) -> Primary | None:
        services, address = replies
        for state in map(fields, services):
            if state[b"name"] == service and int(state[b"num-other-sentinels"]) >= self._sentinels.min_others:
                host, port = address if isinstance(address, list) else (state[b"ip"], state[b"port"])
                address = (self._sentinels.forced_host or host.decode(), int(port))
                return Primary(int(state[b"config-epoch"]), address, now)
        return None


class Slots(NamedTuple):
    first: int
    last: int
    primary: Address


class ClusterRoute(ChangingRoute):
    UNCOVERED = Failure(Cause.REFUSED, "no node of the cluster is known for the key's slot")

    def __init__(self, client: Adapter, cluster: Cluster) -> None:
        super().__init__(client)
        self._cluster = cluster
        self._nodes = cluster.seeds  # the first ones are asked
        self._slots: list[Slots] = []
        self._failure = self.UNCOVERED

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        slot, slots = key_slot(key), self._slots
        index = bisect_right(slots, slot, key=lambda each: each.first) - 1
        return (
            Endpoint(self.client, slots[index].primary) if index >= 0 and slot <= slots[index].last else self._failure
        )

    def redirected(self, failure: Failure, asked: Address) -> Endpoint:
        """Where MOVED or ASK points."""
        host, _, port = failure.text.split()[2].rpartition(":")
        return Endpoint(self.client, self._address([host.encode(), port], asked))

    def discover(self, port: Port, send: Send) -> Steps[None]:
        command = _question((b"CLUSTER", b"SLOTS"))
        asked = self._nodes[:NODES_ASKED] if self._slots else self._nodes
        requests = [send(Endpoint(self.client, node), command) for node in asked]
        yield from _gather(port, requests, is_known=bool(self._slots))
        answers = {
            node: each.reply for node, each in zip(asked, requests, strict=True) if each.reply and not each.cause
        }
        nodes = set(self._nodes)
        if answers:
            # A primary that is cut off still names itself, and is outvoted.
            maps = [self._map(rows, node) for node, rows in answers.items()]
            self._slots = max(maps, key=maps.count)
            nodes = {self._address(each, node) for node, rows in answers.items() for row in rows for each in row[2:]}
        self._failure = _explained(self.UNCOVERED, requests)
        silent = [node for node in asked if node not in answers]
        kept = [node for node in self._nodes if node not in silent and (node in nodes or node in self._cluster.seeds)]
        self._nodes = [*kept, *nodes.difference(kept, silent), *silent]

    def _map(self, rows: list[Any], asked: Address) -> list[Slots]:
        return sorted(Slots(first, last, self._address(primary, asked)) for first, last, primary, *_ in rows)

    def _address(self, node: list[Any], asked: Address) -> Address:
        """An empty host means the one that was asked."""
        return self._cluster.remap((node[0].decode() if node[0] else asked[0], int(node[1])))


def route_of(client: Adapter) -> Route:
    if isinstance(client.topology, Sentinels):
        return SentinelRoute(client, client.topology)
    if isinstance(client.topology, Cluster):
        return ClusterRoute(client, client.topology)
    return Route(client)


def _question(words: Words, then: Words | None = None) -> Command:
    return Command(b"", words, CONNECT_TIMEOUT, then=then)


def _gather(port: Port, requests: list[Request], is_known: bool) -> Steps[None]:
    """Requests for locks wait meanwhile. With a known address, they do not wait again for servers that hang."""
    since = max((request.silent_since for request in requests), default=port.now())
    timeout = since + REFRESH_TIMEOUT - port.now() if is_known else CONNECT_TIMEOUT
    yield from gather(port, requests, timeout, enough=1)


def _explained(failure: Failure, requests: list[Request]) -> Failure:
    reasons = dict.fromkeys(request.reply.text for request in requests if request.cause)
    is_final = all(request.cause is Cause.FINAL for request in requests)
    return Failure(Cause.FINAL if is_final else failure.cause, "; ".join([failure.text, *reasons]))
