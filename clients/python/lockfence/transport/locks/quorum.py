"""The servers behind the user's clients, and what all threads and event loops know about them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from ...protocol.memory import Memory
from ...protocol.messages import Cause, Failure, Failures
from .. import log
from ..clients import Adapter, Cluster, Sentinels
from .cluster import ClusterServer
from .outages import Outages
from .sentinel import SentinelServer
from .voter import Endpoint, Server


class Servers:
    """One server, or several independent ones."""

    def __init__(self, clients: Sequence[object], is_async: bool) -> None:
        if not clients:
            raise TypeError("Lockfence needs a client, or several")
        self.clients = [Adapter(client, is_async) for client in clients]
        self.voters = [_server_of(client) for client in self.clients]
        self.names = tuple(f"{client.place}/{client.database}" for client in self.clients)
        self.memory = Memory()
        self.outages = Outages(self.names) if len(clients) > 1 else None
        self.were_reached = False
        self.forbidden: defaultdict[Adapter, set[bytes]] = defaultdict(set)  # commands that were refused with NOPERM
        self._identities: dict[Endpoint, str] = {}
        self._warnings = iter([True])  # only one thread gets the item

    def __len__(self) -> int:
        return len(self.clients)

    def has_vote(self, endpoint: Endpoint) -> bool:
        return len(self.clients) > 1 and endpoint.client in self.clients

    def admit(self, endpoint: Endpoint, run_id: str | None) -> Failure | None:
        """Notes a new connection. Refuses it if another of the clients leads to the same database."""
        self.were_reached = self.were_reached or endpoint.client in self.clients
        if not self.has_vote(endpoint):
            return None
        identity = self._identities[endpoint] = run_id or endpoint.client.place  # the user may not run INFO
        if failure := self._second_vote(endpoint, identity):
            return failure
        twins = self._twins(endpoint, identity)
        if len(twins) > 0 and next(self._warnings, False):
            names = [self.names[self.clients.index(client)] for client in (twins[0], endpoint.client)]
            log.warn("lockfence: %s and %s are databases of the same server: if it fails, both votes do", *names)
        return None

    def second_votes(self) -> Failures:
        return {
            self.clients.index(endpoint.client): failure
            for endpoint, identity in self._identities.copy().items()
            if (failure := self._second_vote(endpoint, identity))
        }

    def _second_vote(self, endpoint: Endpoint, identity: str) -> Failure | None:
        for twin in self._twins(endpoint, identity):
            if twin.database == endpoint.client.database:
                return Failure(Cause.SECOND_VOTE, f"the same server as {twin.place}: one server has one vote")
        return None

    def _twins(self, endpoint: Endpoint, identity: str) -> list[Adapter]:
        """The other clients of the same server."""
        known = self._identities.copy().items()
        return [other.client for other, its in known if its == identity and other.client is not endpoint.client]

    def spare_keys(self, endpoint: Endpoint, key: bytes) -> Iterable[bytes]:
        """Keys that still lead to a cluster's node after the slot of `key` has left it."""
        server = self.voters[self.clients.index(endpoint.client)]
        return server.spare_keys(key, endpoint.address) if isinstance(server, ClusterServer) else ()

    def leave_old_primary(self) -> object:
        """Lets the user's client follow a failover that the locks have followed. May be awaitable."""
        server = self.voters[0]
        if isinstance(server, SentinelServer) and (primary := server.primary):
            return server.client.leave_old_primary(primary.address, primary.sentinel)
        return None


def _server_of(client: Adapter) -> Server:
    if isinstance(client.topology, Sentinels):
        return SentinelServer(client, client.topology)
    if isinstance(client.topology, Cluster):
        return ClusterServer(client, client.topology)
    return Server(client)
