"""Sentinel's timing under TLS, with the advised settings. These tests run only with LOCKFENCE_LENGTH=full."""

import signal
import time
from contextlib import suppress

import pytest
import redis
from bounds import Bounds
from fleet import Unit, keeps_old_reports
from hosts import Network
from length import IS_FULL
from setups import Sentinel, observe
from test_script_arguments import SecuredFleet
from topologies import installed_server

pytestmark = pytest.mark.skipif(not IS_FULL, reason="needs LOCKFENCE_LENGTH=full")

PING_PERIOD = 1
SLACK = 1  # for Sentinel's timer, and for the test's own polling


@pytest.fixture(params=["system", "valkey-9.1"])
def fleet(request: pytest.FixtureRequest, network: Network, monkeypatch: pytest.MonkeyPatch) -> SecuredFleet:
    if request.param != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(request.param))
    fleet = SecuredFleet(network)
    fleet.await_replicas()
    return fleet


def increment(server: Unit) -> int | None:
    """Returns the counter, if the fenced write is acknowledged."""
    with suppress(redis.ResponseError, redis.ConnectionError):
        if token := server.try_lock("writer"):
            return server.ask("FENCE.CALL", "{a}lock", token, "INCR", "{a}counter")
    return None


def down_after(sentinel: Unit) -> float:
    return int(Sentinel.view(sentinel)["down-after-milliseconds"]) / 1000


def set_quorum(count: int, *sentinels: Unit) -> None:
    for sentinel in sentinels:
        sentinel.ask("SENTINEL", "SET", "main", "quorum", count)


def await_detection(sentinel: Unit) -> float:
    """Returns the seconds from the primary's last reply until the sentinel has marked it as down."""
    observe(lambda: "s_down" in Sentinel.view(sentinel)["flags"])
    view = Sentinel.view(sentinel)
    return (int(view["last-ok-ping-reply"]) - int(view["s-down-time"])) / 1000


def fail_over(network: Network, fleet: SecuredFleet) -> tuple[Unit, Unit]:
    """Returns the new primary, and a replica's sentinel. If that is Valkey 9.1.0, it keeps an outdated report."""
    old, primary, _ = fleet.servers
    _, leader, sentinel = fleet.sentinels
    primary.redis.config_set("replica-priority", 1)
    written = observe(lambda: increment(old))
    # Only a sentinel that does not lead the failover keeps a report, so the election waits until it has one.
    set_quorum(3, leader, sentinel)
    with network.isolation(old.host):
        assert increment(old) is None
        observe(lambda: "master_down" in str(sentinel.ask("SENTINEL", "SENTINELS", "main")))
        set_quorum(2, leader)
        observe(lambda: Sentinel.view(sentinel)["ip"] == primary.host.address)
    set_quorum(2, sentinel)
    fleet.await_replicas()
    assert observe(lambda: increment(primary)) > written
    return primary, sentinel


def assert_all_have(fleet: SecuredFleet, primary: Unit, written: int) -> None:
    observe(lambda: all(Sentinel.view(sentinel)["flags"] == "master" for sentinel in fleet.sentinels))
    fleet.await_replicas()
    observe(lambda: all(int(server.ask("GET", "{a}counter")) == written for server in fleet.servers))
    assert fleet.primary() is primary


def test_partitions_of_the_primary_and_then_of_a_replica_lose_no_write(
    network: Network, fleet: SecuredFleet, bounds: Bounds
) -> None:
    """After the first failover, a sentinel of Valkey 9.1.0 that is cut off starts an election on its own."""
    primary, sentinel = fail_over(network, fleet)
    with network.isolation(sentinel.host):
        assert increment(primary) is None
        detection = await_detection(sentinel)
        assert ("failover_in_progress" in Sentinel.view(sentinel)["flags"]) == keeps_old_reports()
        observe(lambda: "failover_in_progress" not in Sentinel.view(sentinel)["flags"])
        ended = time.monotonic()
        assert increment(primary) is None, "the primary has resumed during the election"
        written = observe(lambda: increment(primary))
        margin = time.monotonic() - ended
    bounds.at_most(down_after(sentinel) + PING_PERIOD + SLACK, "seconds to detection", {"sentinel": detection})
    bounds.at_least(0, "seconds from the end of any election to the next write", {"primary": margin})
    assert_all_have(fleet, primary, written)


def test_a_partition_that_resets_connections_and_then_falls_silent_loses_no_write(
    network: Network, fleet: SecuredFleet
) -> None:
    """The silence restarts the sentinel's timer. Its late election must still end before the primary resumes."""
    primary, sentinel = fail_over(network, fleet)
    host = sentinel.host
    host.nft(
        "add table ip refusals",
        "add chain ip refusals output { type filter hook output priority 0; }",
        f"add rule ip refusals output ip daddr {primary.host.address} tcp flags == syn reject with tcp reset",
    )
    links = [client["id"] for client in primary.redis.client_list() if client["addr"].startswith(f"{host.address}:")]
    observe(lambda: int(Sentinel.view(sentinel)["last-ok-ping-reply"]) < 200)
    for link in links:
        primary.ask("CLIENT", "KILL", "ID", link)
    time.sleep(down_after(sentinel) / 2)
    with network.isolation(host):
        host.nft("delete table ip refusals")
        written = observe(lambda: increment(primary))
        flags = Sentinel.view(sentinel)["flags"]
    assert_all_have(fleet, primary, written)
    assert "failover_in_progress" not in flags, "the primary has resumed during the election"


def test_a_host_that_refuses_connections_and_then_falls_silent_at_most_doubles_the_detection_time(
    network: Network, fleet: SecuredFleet, bounds: Bounds
) -> None:
    """Sentinel counts from its first unanswered PING. With TLS, it sends none on a connection that fails at once."""
    primary, (*others, sentinel) = fleet.primary(), fleet.sentinels
    for other in others:
        other.stop()  # a failover would end the measurement
    primary.stop(signal.SIGKILL)
    time.sleep(down_after(sentinel) / 2)
    with network.isolation(primary.host):
        time.sleep(PING_PERIOD + SLACK)
        detection = await_detection(sentinel)
    bounds.at_most(2 * down_after(sentinel) + PING_PERIOD + SLACK, "seconds to detection", {"sentinel": detection})
