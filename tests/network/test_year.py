"""A year of operations, with the commands of docs/maintenance.md, while a bank and leaders run.

With LOCKFENCE_LENGTH=full, the times are the manual's, and the pauses are asserted. Otherwise the TTL and the syncs are
shorter, and the pauses are only printed. In both forms, a full sync takes longer than the TTL.

It types the commands into an interactive bash, changes only their addresses, and has fakes for ssh, systemd and apt.
"""

import math
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
from bounds import Bounds
from business import LIBRARIES, Business, longest_gap
from fleet import ClusterFleet, Fleet, SentinelFleet, Unit
from hosts import Network
from length import IS_FULL
from manual import host_command
from setups import observe
from terminal import Stopped, Terminal
from topologies import PATIENCE, installed_server

SHORT_TTL = 14  # below the setting, so that a leader does not outlast a pause for a missing replica
PAUSE = 3  # seconds: the longest that planned work may stop locks
BACKUP = 15  # seconds; a sentinel looks for new replicas every 10 s
PATCH = host_command("install the system's patches")
REBOOT = host_command("reboot the host")

pytestmark = [pytest.mark.longest, pytest.mark.timeout(3600 if IS_FULL else 900), pytest.mark.usefixtures("password")]


class Year:
    def __init__(self, fleet: Fleet, terminal: Terminal, ttl: int) -> None:
        self.fleet, self.terminal, self.ttl = fleet, terminal, ttl
        self.business = Business(fleet, LIBRARIES, ttl)
        self.pauses: dict[str, float] = {}
        self.idle_tellers: dict[str, float] = {}

    def planned(self, heading: str, full_syncs: int, *servers: object, options: str = "") -> None:
        """Runs a task, which may cause only that many full syncs. No leader may lose its lock."""
        self.fleet.slow_down(1.1 * self.ttl)
        syncs, began = self.fleet.full_syncs(), time.monotonic()
        self.terminal.follow(heading, *servers, options=options)
        self.business.await_transfers()
        title = f"{len(self.pauses) + 1}. {heading}"
        self.pauses[title] = longest_gap(self.business.grants, began)
        self.idle_tellers[title] = max(longest_gap(times, began) for times in self.business.transfers.values())
        self.business.check_leaders()
        self.ask_doctor()
        now = self.fleet.full_syncs()
        assert sum(max(count - syncs.get(server, 0), 0) for server, count in now.items()) <= full_syncs, title

    def ask_doctor(self) -> None:
        if self.fleet.sentinels:
            address = f"redis+sentinel://{','.join(self.fleet.addresses())}/main"
            assert "loses no lock" in self.terminal.paste(f"lockfence doctor --node {address}")

    def restart(self, server: Unit, options: str = "") -> None:
        run = server.redis.info("server")["run_id"]
        self.planned("Restart the servers", 1, server, options=options)
        assert server.redis.info("server")["run_id"] != run
        assert server in self.fleet.replicas()

    def lose_primary(self) -> Unit:
        """The last fault of the year. Its failover needs all that the tasks have left in order."""
        self.fleet.slow_down(0)
        old = self.fleet.primary()
        self.fleet.crash(old.host)
        observe(lambda: self.fleet.primary() is not old)
        self.business.await_transfers()
        return old


@contextmanager
def a_year(fleet: SentinelFleet | ClusterFleet, bounds: Bounds) -> Iterator[Year]:
    with closing(Terminal(fleet)) as terminal:
        year = Year(fleet, terminal, fleet.ttl if IS_FULL else SHORT_TTL)
        with year.business.running():
            yield year
    year.business.check_books()
    bounds.at_most(PAUSE if IS_FULL else math.inf, "seconds without locks", year.pauses)
    bounds.at_most(year.ttl / 3 if IS_FULL else math.inf, "seconds without a teller's transfer", year.idle_tellers)
    for server in fleet.running():
        assert fleet.setting(server) >= 15_000
        assert "lockfence.replica-wait-ms 100\n" not in server.config()


@pytest.mark.parametrize("kind", ["system", "valkey-9.1"] if IS_FULL else ["system"])
def test_a_year_under_sentinel(network: Network, bounds: Bounds, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    if kind != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(kind))
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    # Both leave traces in the sentinels, which the tasks must cope with.
    assert fleet.begin_backup(BACKUP).wait(PATIENCE) == 0
    fleet.crash_and_return()

    def install_successor(old: Unit) -> tuple[Unit, Unit]:
        new = fleet.install_host(fleet.primary())
        fleet.retire(old.host)
        year.terminal.prepare()
        year.business.probe(new)
        return old, new

    with a_year(fleet, bounds) as year:
        old, (first, second) = fleet.primary(), fleet.replicas()
        year.restart(first)
        year.restart(second, REBOOT)
        year.planned("Fail over with Sentinel", 0, options=f"--pause-ms {min(10_000, 450 * year.ttl)}")
        assert fleet.primary() is not old
        year.restart(old, PATCH)

        year.planned("Replace a host under Sentinel", 1, *install_successor(old))
        assert not old.is_up

        year.terminal.follow("Replace a host under Sentinel", *install_successor(year.lose_primary()))
        year.business.await_transfers()
        assert len(fleet.replicas()) == 2
        year.ask_doctor()


def test_a_year_in_a_cluster(network: Network, bounds: Bounds) -> None:
    fleet = ClusterFleet(network, node_timeout=15 if IS_FULL else 8)
    fleet.await_replicas(1)

    with a_year(fleet, bounds) as year:
        old, (first,) = fleet.primary(), fleet.replicas()
        with pytest.raises(Stopped, match="a second replica first"):
            year.restart(first)
        second = fleet.start_node()
        year.business.probe(second)
        year.planned("Add a replica to a shard", 1, second, old)

        year.restart(first, REBOOT)
        year.planned("Fail over in a cluster", 0, first)
        assert fleet.primary() is first
        year.restart(old, PATCH)

        other_shard, third = fleet.other_primaries[0], fleet.start_node()
        year.business.probe(third)
        year.terminal.follow("Add a replica to a shard", third.host.name, other_shard.host.name)
        year.planned("Move a replica to another shard", 1, second, other_shard)
        assert fleet.replicas() == [old]
        year.planned("Move a replica to another shard", 1, third.host.name, first.host.name)

        ids = {server: server.ask("CLUSTER", "MYID") for server in (old, first)}
        year.planned("Remove a replica from a cluster", 0, ids[old], first)
        assert not old.is_up

        year.lose_primary()
        year.terminal.follow("Remove a replica from a cluster", ids[first], third)
        for server in fleet.running():
            assert not any(removed in server.ask("CLUSTER", "NODES") for removed in ids.values())
