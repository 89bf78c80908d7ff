"""The ways to run servers, each server on a host of its own. All keys of the tests contain `{a}`."""

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TypeVar

import pytest
import redis
from hosts import Host, Network
from nodes import Node, Server, cluster_settings
from topologies import PATIENCE, as_map, succeeds

T = TypeVar("T")
DETECTION_MS = 2000  # until Sentinel or a cluster suspects a silent primary
WITHOUT_REPLICA_WAIT = ("lockfence.replica-wait-ms 0",)


def observe(check: Callable[[], T | None]) -> T:
    """Waits until `check` returns something true. Sentinel disconnects a server's clients when it changes its role."""
    end = time.monotonic() + PATIENCE
    while True:
        try:
            if result := check():
                return result
        except redis.ConnectionError as error:
            logging.info("asking again after: %s", error)
        assert time.monotonic() < end, "this did not happen in time"
        time.sleep(0.05)


class Setup:
    kind: str  # as workers call it
    servers: list[Server]
    replica_wait = 0  # seconds: an explicit `lockfence.replica-wait-ms`
    uses_names = False  # as the manual advises for servers whose IP address can change

    def hosts(self) -> list[Host]:
        return [server.host for server in self.servers]

    def addresses(self) -> list[str]:
        """What a client is configured with."""
        return [self.address_of(server) for server in self.servers]

    def address_of(self, node: Node) -> str:
        return f"{self._name_of(node.host)}:{node.port}"

    def primaries(self) -> list[Server]:
        """The servers that decide who holds a lock."""
        return self.servers

    def primary(self) -> Server:
        (server,) = self.primaries()
        return server

    def ask(self, *command: str | int) -> None:
        for server in self.primaries():
            server.ask(*command)

    def occupy(self, name: str) -> None:
        self.ask("LOCK.ACQUIRE", name, "test/1", 3_600_000)

    def vacate(self, name: str) -> None:
        self.ask("LOCK.RELEASE", name, "test/1")

    def leases(self, name: str) -> list[float]:
        """The seconds that are left at each server. The lock is taken for their median."""
        return [(server.lock_info(name).get("ttl-ms") or 0) / 1000 for server in self.primaries()]

    def await_waiters(self, name: str, count: int) -> None:
        observe(lambda: sum(server.lock_info(name).get("waiters", 0) for server in self.primaries()) >= count)

    def _name_of(self, host: Host) -> str:
        return host.name if self.uses_names else host.address


class Single(Setup):
    kind = "single"

    def __init__(self, network: Network) -> None:
        self.servers = [Server(network.add_host(), network.folder)]


class Quorum(Setup):
    kind = "quorum"
    size = 3

    def __init__(self, network: Network) -> None:
        self.servers = [Server(network.add_host(), network.folder) for _ in range(self.size)]


class QuorumOfFive(Quorum):
    size = 5


class Replicated(Setup, ABC):
    """The first server begins as the primary. Clients that prefer their first address get the one that will fail."""

    settings: tuple[str, ...] = ()  # of every server
    is_stock = False  # whether persistence and timeouts are left at their defaults

    @abstractmethod
    def elected(self) -> Server | None:
        """The primary of the latest election."""

    @abstractmethod
    def is_healthy(self) -> bool:
        """Whether the replicas have all data, and a further failover can succeed."""

    @abstractmethod
    def replicas(self) -> list[Server]:
        """The servers that can replace the primary."""

    @abstractmethod
    def plan_failover(self) -> None:
        """As an operator does, while all servers work."""

    def primaries(self) -> list[Server]:
        return [observe(self.elected)]

    def sides(self, server: Server) -> tuple[list[Host], list[Host]]:
        """For a partition between this server and the others."""
        return [server.host], [host for host in self.hosts() if host is not server.host]

    def await_health(self) -> None:
        observe(self.is_healthy)
        if self.settings != WITHOUT_REPLICA_WAIT:
            observe(lambda: self.primary().counted_replicas() == len(self.replicas()))

    def await_promotion(self, old: Server) -> float:
        """Returns the time from which clients can learn of the new primary."""
        observe(lambda: self.elected() not in (old, None))
        logging.info("%s is promoted", self.elected())
        return time.monotonic()

    def _add_server(self, network: Network, *settings: str) -> Server:
        host = network.add_host()
        if self.replica_wait:
            settings += (f"lockfence.replica-wait-ms {1000 * self.replica_wait}",)
        if self.uses_names:
            settings += (f"replica-announce-ip {host.name}", f"cluster-announce-hostname {host.name}")
        return Server(host, network.folder, *self.settings, *settings, is_stock=self.is_stock)


class Sentinel(Replicated):
    """Three hosts, each with a sentinel, and with a server unless there are fewer replicas."""

    kind = "sentinel"
    replica_count = 2

    def __init__(self, network: Network) -> None:
        primary = self._add_server(network)
        place = f"{self._name_of(primary.host)} {Server.PORT}"
        replicas = [self._add_server(network, f"replicaof {place}") for _ in range(self.replica_count)]
        self.servers = [primary, *replicas]
        observe(lambda: primary.has_replicas(self.replica_count))
        settings = [f"sentinel monitor main {place} 2"]
        if not self.is_stock:
            settings.append(f"sentinel down-after-milliseconds main {DETECTION_MS}")
            settings.append(f"sentinel failover-timeout main {2 * DETECTION_MS}")
        hosts = self._hosts_for_sentinels(network)
        self.sentinels = [self._add_sentinel(network, host, settings) for host in hosts]
        self.await_health()

    def addresses(self) -> list[str]:
        return [self.address_of(sentinel) for sentinel in self.sentinels]

    def elected(self) -> Server:
        latest = max(self.sentinels, key=lambda sentinel: int(self.view(sentinel)["config-epoch"]))
        address = ":".join(latest.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"))
        return next(server for server in self.servers if self.address_of(server) == address)

    def is_healthy(self) -> bool:
        primary = self.elected()
        has_replicas = primary.has_replicas(self.replica_count)
        return has_replicas and all(self._sees_all(sentinel, primary) for sentinel in self.sentinels)

    def replicas(self) -> list[Server]:
        primary = self.primary()
        return [server for server in self.servers if server is not primary]

    def plan_failover(self) -> None:
        observe(lambda: succeeds(lambda: self.sentinels[0].ask("SENTINEL", "FAILOVER", "main")))

    @staticmethod
    def view(sentinel: Node) -> dict[str, str]:
        return as_map(sentinel.ask("SENTINEL", "MASTER", "main"))

    def _hosts_for_sentinels(self, network: Network) -> list[Host]:
        return [*self.hosts(), *(network.add_host() for _ in range(2 - self.replica_count))]

    def _add_sentinel(self, network: Network, host: Host, settings: list[str]) -> Node:
        if self.uses_names:
            names = ["resolve-hostnames yes", "announce-hostnames yes", f"announce-ip {host.name}"]
            settings = [*(f"sentinel {line}" for line in names), *settings]
        return Node(host, network.folder, 26379, settings, "--sentinel")

    def _sees_all(self, sentinel: Node, primary: Server) -> bool:
        view = self.view(sentinel)
        replicas, peers = (map(as_map, sentinel.ask("SENTINEL", kind, "main")) for kind in ("REPLICAS", "SENTINELS"))
        roles = [(replica["flags"], replica["role-reported"]) for replica in replicas]
        return (
            (view["ip"], view["flags"]) == (self._name_of(primary.host), "master")
            and roles == [("slave", "slave")] * self.replica_count
            and [peer["flags"] for peer in peers] == ["sentinel"] * (len(self.sentinels) - 1)
        )


class SentinelWithReplicaWait(Sentinel):
    replica_wait = 15


class SentinelWithoutReplicaWait(Sentinel):
    settings = WITHOUT_REPLICA_WAIT


class SentinelWithNames(SentinelWithReplicaWait):
    uses_names = True


class SentinelsApart(SentinelWithoutReplicaWait):
    """Each sentinel has a host of its own, and a primary that has been replaced goes on answering."""

    def sides(self, server: Server) -> tuple[list[Host], list[Host]]:
        alone, others = super().sides(server)
        return alone, [*others, *(sentinel.host for sentinel in self.sentinels)]

    def _hosts_for_sentinels(self, network: Network) -> list[Host]:
        return [network.add_host() for _ in self.servers]


class Cluster(Replicated):
    """A primary with the slot of `{a}`, its replica, and two more primaries that can elect the replica."""

    kind = "cluster"

    def __init__(self, network: Network) -> None:
        settings = cluster_settings()
        if not self.is_stock:
            settings.append(f"cluster-node-timeout {DETECTION_MS}")
        self.servers = [self._add_server(network, *settings) for _ in range(4)]
        primary, replica, second, third = self.servers
        for server, slots in {second: (0, 4999), third: (5000, 9999), primary: (10_000, 16_383)}.items():
            server.ask("CLUSTER", "ADDSLOTSRANGE", *slots)
        for epoch, server in enumerate(self.servers, 1):
            server.ask("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for server in self.servers[1:]:
            server.ask("CLUSTER", "MEET", primary.host.address, Server.PORT)
        primary_id = primary.ask("CLUSTER", "MYID")
        observe(lambda: primary_id in replica.ask("CLUSTER", "NODES"))
        replica.ask("CLUSTER", "REPLICATE", primary_id)
        self.await_health()

    def elected(self) -> Server | None:
        claimants = [server for server in self.servers[:2] if server.is_up and server.is_primary()]
        return max(claimants, key=lambda server: int(self._state(server)["cluster_my_epoch"]), default=None)

    def is_healthy(self) -> bool:
        return all(map(self._sees_all, self.servers)) and self.primary().has_replicas(1)

    def replicas(self) -> list[Server]:
        primary = self.primary()
        return [server for server in self.servers[:2] if server is not primary]

    def plan_failover(self) -> None:
        self.replicas()[0].ask("CLUSTER", "FAILOVER")

    def _sees_all(self, server: Server) -> bool:
        flags = [line.split()[2].removeprefix("myself,") for line in server.ask("CLUSTER", "NODES").splitlines()]
        return sorted(flags) == ["master"] * 3 + ["slave"] and self._state(server)["cluster_state"] == "ok"

    @staticmethod
    def _state(server: Server) -> dict[str, str]:
        return dict(line.split(":", 1) for line in server.ask("CLUSTER", "INFO").splitlines())


class ClusterWithReplicaWait(Cluster):
    replica_wait = 2 * DETECTION_MS // 1000


class ClusterWithoutReplicaWait(Cluster):
    settings = WITHOUT_REPLICA_WAIT


class ClusterWithNames(ClusterWithReplicaWait):
    uses_names = True


def only(libraries: set[str], setup: type[Setup]) -> object:
    """A setup for `on` that only these libraries are tested with."""
    return pytest.param(setup, marks=pytest.mark.libraries(libraries))


def on(*setups: object) -> pytest.MarkDecorator:
    """Runs a test with each of these as its fixture `setup`."""
    return pytest.mark.parametrize("setup", setups, indirect=True)
