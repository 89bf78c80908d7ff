"""Topologies that workers reach through a `Link`."""

from link import Link
from migration import Migration
from servers import Server, eventually
from tampering import TamperingLink
from topologies import Cluster, Quorum, Single, Topology, WithReplicaWait


class Linked(Topology):
    waits_for_replicas = False
    kind_of_link = Link

    def __init__(self) -> None:
        super().__init__()
        self.link = self.kind_of_link()
        self.ports: dict[Server, int] = {}

    def __exit__(self, *_: object) -> None:
        self.link.close()
        super().__exit__()

    @property
    def addresses(self) -> list[str]:
        return [str(self.ports[entry]) for entry in self.entries]

    def start(self, *lines: str) -> Server:
        server = super().start(*lines)
        self.ports[server] = self.link.lead_to(server)
        return server


class LinkedSingle(Linked, Single):
    kind_of_link = TamperingLink
    is_observed = True


class LinkedQuorum(Linked, Quorum):
    kind_of_link = TamperingLink


class LinkedWithReplicaWait(Linked, WithReplicaWait):
    waits_for_replicas = True


class LinkedCluster(Linked, Cluster):
    def start(self, *lines: str) -> Server:
        server = super().start(*lines)
        self.clients[server].config_set("cluster-announce-port", self.ports[server])
        return server

    def move_slot(self, key: str) -> Server:
        """Moves the key's slot to the other primary, and returns that."""
        other = self.entries[0]
        Migration(self.primaries[0], other, key).finish()
        return other


class LinkedClusterWithReplicaWait(LinkedCluster):
    waits_for_replicas = True

    def build(self) -> None:
        super().build()
        for client in self.clients.values():
            client.config_set("lockfence.replica-wait-ms", 60_000)
        eventually(lambda: self.clients[self.primaries[0]].info("lockfence")["lockfence_replicas_counted"] == 1)
