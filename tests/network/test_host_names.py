"""The advice of packaging/safe-setup/README.md on servers that restart with a new IP address, as containers do."""

import time

import pytest
from bounds import Bounds
from clients import WRITERS, Client, for_each, one_of_each
from hosts import Network
from nodes import Node, Server
from setups import ClusterWithNames, Replicated, Sentinel, SentinelWithNames, SentinelWithReplicaWait, observe, on
from worker import Failed

JAVA_FORGETS_ADDRESSES = "-Dsun.net.inetaddr.ttl=1 -Dio.netty.hostsFileRefreshInterval=1000000000"


def move_with_sentinel(network: Network, setup: Sentinel, replica: Server) -> float:
    """Restarts a replica and its sentinel with a new address. Returns the seconds until locks work again."""
    primary = setup.primary()
    (sentinel,) = (each for each in setup.sentinels if each.host is replica.host)
    with replica.crashed(), sentinel.crashed():
        observe(lambda: primary.replica_wait_state() == "paused")
        began = time.monotonic()
        network.change_address(replica.host)
    observe(lambda: primary.replica_wait_state() == "ok")
    return time.monotonic() - began


def writes(client: Client) -> bool:
    try:
        client.write(f"{client.key}:after", 1)
    except Failed:
        return False
    return True


def known(sentinel: Node, kind: str) -> int:
    return int(Sentinel.view(sentinel)[f"num-{kind}"])


@on(SentinelWithNames, ClusterWithNames)
def test_a_replica_with_a_name_and_a_new_address_takes_over(
    network: Network, setup: Replicated, libraries: list[str], bounds: Bounds, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", JAVA_FORGETS_ADDRESSES)
    setup.await_health()
    holders = one_of_each(libraries, network.add_host(), setup)
    writers = [client for client in holders if client.library in WRITERS]
    tokens = for_each(lambda client: client.acquire(client.lock, ttl=120_000), holders)

    for replica in setup.replicas():
        if isinstance(setup, Sentinel):
            pause = move_with_sentinel(network, setup, replica)
            bounds.at_most(setup.replica_wait - 2, "seconds of the pause", {replica: pause})
        else:
            with replica.crashed():
                network.change_address(replica.host)
        setup.await_health()  # also: the sentinels know three servers

    for_each(lambda client: client.write(client.key, 1), writers)
    old = setup.primary()
    with old.crashed():
        setup.await_promotion(old)
        for_each(lambda client: observe(lambda: writes(client)), writers)
        new = setup.primary()
        assert {client: new.lock_info(client.lock)["token"] for client in holders} == tokens
        assert [client for client in writers if new.redis.get(client.key) != "1"] == []
        bounds.at_most(0, "locks that are lost", for_each(Client.lost, holders))


@on(SentinelWithReplicaWait)
def test_a_replica_without_a_name_leaves_its_old_address_behind(
    network: Network, setup: SentinelWithReplicaWait, bounds: Bounds
) -> None:
    setup.await_health()
    pause = move_with_sentinel(network, setup, setup.replicas()[0])
    bounds.at_least(setup.replica_wait - 2, "seconds of the pause", {"server": pause})
    observe(lambda: [known(sentinel, "slaves") for sentinel in setup.sentinels] == [3] * 3)

    for sentinel in setup.sentinels:
        sentinel.ask("SENTINEL", "RESET", "main")
        observe(lambda sentinel=sentinel: (known(sentinel, "slaves"), known(sentinel, "other-sentinels")) == (2, 2))
    setup.await_health()
