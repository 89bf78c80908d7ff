"""By default, a partition loses no acknowledged grant or write, with any number and placement of replicas.

With LOCKFENCE_LENGTH=full, each layout runs on three servers, and with the sentinels' stock timeouts.
"""

import itertools
import time
from dataclasses import dataclass

import pytest
from bounds import Bounds
from hosts import Host, Network
from length import IS_FULL
from nodes import Node, Server
from plain_writers import LONGEST_PAUSE, WAIT, Acknowledged, await_write, go_through
from setups import DETECTION_MS, Replicated, Sentinel, observe
from topologies import installed_server

SERVERS = ["system", "redis-8.8", "valkey-9.1"]


@dataclass(frozen=True)
class Layout:
    """Each letter names the host of one process, and the primary is on `p`. The hosts in `minority` get cut off."""

    replicas: str
    sentinels: str
    minority: str
    backups: str = ""  # further replicas, which Sentinel never promotes


class Placed(Sentinel):
    def __init__(self, network: Network, layout: Layout) -> None:
        names = sorted({"p", *layout.replicas, *layout.backups, *layout.sentinels})
        self._hosts = {name: network.add_host() for name in names}
        self._minority = layout.minority
        primary = Server(self._hosts["p"], network.folder, is_stock=True)
        place = f"{primary.host.address} {primary.port}"
        self.servers = [primary]
        for index, name in enumerate(layout.replicas + layout.backups):
            settings = [f"replicaof {place}", f"replica-priority {100 if index < len(layout.replicas) else 0}"]
            port = Server.PORT + 1 + index
            self.servers.append(Server(self._hosts[name], network.folder, *settings, is_stock=True, port=port))
        self.replica_count = len(self.servers) - 1
        observe(lambda: primary.has_replicas(self.replica_count))
        # After a tied vote, stock sentinels would wait for six minutes.
        settings = [
            f"sentinel monitor main {place} {len(layout.sentinels) // 2 + 1}",
            f"sentinel failover-timeout main {2 * DETECTION_MS}",
        ]
        if not IS_FULL:
            settings.append(f"sentinel down-after-milliseconds main {DETECTION_MS}")
        self.sentinels = [
            Node(self._hosts[name], network.folder, 26379 + index, settings, "--sentinel")
            for index, name in enumerate(layout.sentinels)
        ]
        self.await_health()

    def split(self) -> tuple[list[Host], list[Host]]:
        minority = [self._hosts[name] for name in self._minority]
        return minority, [host for host in self._hosts.values() if host not in minority]


PRIMARY_IN_MINORITY = {
    "backup beside the primary": Layout(replicas="ab", backups="p", sentinels="pab", minority="p"),
    "five hosts": Layout(replicas="abcd", sentinels="pabcd", minority="pa"),
    "sentinels apart": Layout(replicas="ab", sentinels="xyz", minority="pax"),
    "most replicas stay": Layout(replicas="ppaab", sentinels="pbcd", minority="pa"),
}
PRIMARY_IN_MAJORITY = {
    "five hosts": Layout(replicas="abcd", sentinels="pabcd", minority="ab"),
    "all replicas on one host": Layout(replicas="aaa", sentinels="pab", minority="a"),
}


def cut_off_primary(network: Network, setup: Replicated, acknowledged: list[Acknowledged]) -> None:
    assert isinstance(setup, Placed)
    old = setup.primary()
    with network.partition(setup.split()):
        time.sleep(WAIT + 5)  # by when a primary that trusted the replica on its side would have resumed
        setup.await_promotion(old)
        await_write(acknowledged, setup.primary())
    observe(lambda: not old.is_primary())


def cut_off_replicas(network: Network, setup: Replicated, acknowledged: list[Acknowledged]) -> None:
    assert isinstance(setup, Placed)
    primary = setup.primary()
    with network.partition(setup.split()):
        observe(lambda: primary.replica_wait_state() == "paused")
        await_write(acknowledged, primary)
    observe(lambda: primary.counted_replicas() == setup.replica_count)


CASES = [("system", "backup beside the primary")]
if IS_FULL:
    CASES = list(itertools.product(SERVERS, PRIMARY_IN_MINORITY))


@pytest.mark.parametrize(("server", "layout"), CASES)
def test_a_primary_that_is_cut_off_with_a_replica_loses_nothing(
    network: Network, server: str, layout: str, bounds: Bounds, monkeypatch: pytest.MonkeyPatch
) -> None:
    if server != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(server))
    lost, _ = go_through(cut_off_primary, network, Placed(network, PRIMARY_IN_MINORITY[layout]))
    bounds.at_most(0, "acknowledged grants and writes", {"lost": lost})


@pytest.mark.skipif(not IS_FULL, reason="needs LOCKFENCE_LENGTH=full")
@pytest.mark.parametrize("layout", PRIMARY_IN_MAJORITY)
def test_a_primary_that_keeps_most_sentinels_goes_on(network: Network, layout: str, bounds: Bounds) -> None:
    lost, pause = go_through(cut_off_replicas, network, Placed(network, PRIMARY_IN_MAJORITY[layout]))
    bounds.at_most(0, "acknowledged grants and writes", {"lost": lost})
    bounds.at_most(LONGEST_PAUSE, "seconds of the longest pause", {"server": pause})
