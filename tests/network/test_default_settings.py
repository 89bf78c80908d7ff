"""With stock settings everywhere, one fault loses no acknowledged grant or write, and locking resumes by itself.

With LOCKFENCE_LENGTH=full, each fault runs in each setup and on three servers.
"""

import itertools
import time
from contextlib import closing

import pytest
from bounds import Bounds
from fleet import ClusterFleet, SentinelFleet
from hosts import Network
from length import IS_FULL
from plain_writers import LONGEST_PAUSE, WAIT, Acknowledged, Fault, await_write, go_through
from setups import WITHOUT_REPLICA_WAIT, Cluster, Replicated, Sentinel, observe
from terminal import Terminal
from topologies import installed_server


class StockSentinel(Sentinel):
    is_stock = True


class StockSentinelWithOneReplica(StockSentinel):
    replica_count = 1


class StockSentinelWithoutReplicaWait(StockSentinel):
    settings = WITHOUT_REPLICA_WAIT


class StockCluster(Cluster):
    is_stock = True


def plan_failover(network: Network, setup: Replicated, acknowledged: list[Acknowledged]) -> None:
    old = setup.primary()
    setup.plan_failover()
    setup.await_promotion(old)
    observe(lambda: not old.is_primary())


def cut_off_primary(network: Network, setup: Replicated, acknowledged: list[Acknowledged]) -> None:
    old = setup.primary()
    with network.isolation(old.host):
        time.sleep(WAIT)  # which leaves enough patience for a stock sentinel's 30 s
        setup.await_promotion(old)
        await_write(acknowledged, setup.primary())
    observe(lambda: not old.is_primary())


def cut_off_replica(network: Network, setup: Replicated, acknowledged: list[Acknowledged]) -> None:
    primary = setup.primary()
    with network.isolation(setup.replicas()[0].host):
        observe(lambda: primary.replica_wait_state() == "paused")
        await_write(acknowledged, primary)
    observe(lambda: primary.counted_replicas() == len(setup.replicas()))


ALL_CASES = itertools.product(
    ["system", "redis-8.8", "valkey-9.1"],
    [StockSentinel, StockSentinelWithOneReplica, StockCluster],
    [cut_off_primary, cut_off_replica, plan_failover],
)
CASES = list(ALL_CASES) if IS_FULL else [("system", StockSentinel, plan_failover)]


@pytest.mark.parametrize(("server", "stock", "fault"), CASES)
def test_one_fault_loses_nothing(
    network: Network,
    server: str,
    stock: type[Replicated],
    fault: Fault,
    bounds: Bounds,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if server != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(server))
    lost, pause = go_through(fault, network, stock(network))
    bounds.at_most(0, "acknowledged grants and writes", {"lost": lost})
    if fault is not cut_off_primary:
        bounds.at_most(LONGEST_PAUSE, "seconds of the longest pause", {"server": pause})


@pytest.mark.parametrize("replicas", [1, 2])
def test_the_script_restarts_a_replica_and_keeps_the_default(network: Network, replicas: int) -> None:
    setting = "lockfence.replica-wait-ms"
    fleet = ClusterFleet(network, 5, f"{setting} -1") if replicas == 1 else SentinelFleet(network, f"{setting} -1")
    fleet.await_replicas(replicas)
    primary = fleet.primary()
    with closing(Terminal(fleet)) as terminal:
        terminal.follow("Restart the servers", fleet.replicas()[0])
    assert fleet.counted() == replicas
    assert primary.redis.config_get(setting) == {setting: "-1"}
    assert primary.try_lock("me/1")


def test_without_replica_wait_a_planned_failover_loses_writes(network: Network, bounds: Bounds) -> None:
    """The control."""
    lost, _ = go_through(plan_failover, network, StockSentinelWithoutReplicaWait(network))
    bounds.at_least(1, "acknowledged grants and writes", {"lost": lost})
