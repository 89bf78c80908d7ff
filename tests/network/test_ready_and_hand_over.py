"""What `lockfence-maintain ready` and `hand-over` do in each state of a server."""

import math
import signal
import time
from contextlib import nullcontext

import pytest
from bounds import Bounds
from fleet import ClusterFleet, Fleet, SentinelFleet, Unit
from hosts import Network
from length import IS_FULL
from setups import observe

HAND_OVER = ["lockfence-maintain", "hand-over"]
NEVER_US = 3_000_000  # with this delay for each key, no file is finished during a test


def readiness(fleet: Fleet, server: Unit) -> str:
    code, printed = fleet.run(server.host, ["lockfence-maintain", "ready"])
    (line,) = printed.splitlines()
    assert code == (0 if line == "ready" else 1)
    time.sleep(0.3)  # leaves processor time for other tests
    return line


def await_ready(fleet: Fleet, *servers: Unit) -> None:
    for server in servers:
        observe(lambda server=server: readiness(fleet, server) == "ready")


def await_reason(fleet: Fleet, server: Unit, reason: str) -> None:
    """The server must not be ready meanwhile."""

    def is_given() -> bool:
        line = readiness(fleet, server)
        assert line != "ready"
        return reason in line

    observe(is_given)


def test_a_reply_that_ends_too_late_is_reported_as_a_timeout(network: Network) -> None:
    """On an overloaded host, the time limit can end redis-cli after it has printed the reply."""
    fleet = SentinelFleet(network)
    slow = network.folder / "redis-cli"
    slow.write_text('#!/bin/sh\nPATH=${PATH#*:} redis-cli "$@"\nexec sleep 60\n')
    slow.chmod(0o755)
    path = f"PATH={network.folder}:{fleet.environment()['PATH']}"
    _, output = fleet.run(fleet.primary().host, ["env", path, "lockfence-maintain", "ready"])
    assert "does not answer in time" in output


def test_a_replica_is_not_ready_if_its_sentinels_cannot_be_counted_in_time(network: Network) -> None:
    fleet = SentinelFleet(network)
    replica = fleet.replicas()[0]
    await_ready(fleet, replica)
    slow, asked = network.folder / "redis-cli", network.folder / "asked"
    hang = f'case "$*" in *NUMSUB*) touch {asked}; exec sleep 60 ;; esac'
    slow.write_text(f'#!/bin/sh\n{hang}\nPATH=${{PATH#*:}} exec redis-cli "$@"\n')
    slow.chmod(0o755)
    path = f"PATH={network.folder}:{fleet.environment()['PATH']}"

    def is_asked() -> bool:
        code, output = fleet.run(replica.host, ["env", path, "lockfence-maintain", "ready"])
        assert code == 1 and output.startswith("not ready")
        return asked.exists()

    observe(is_asked)


def test_a_replica_is_ready_when_the_data_is_on_its_disk(network: Network, bounds: Bounds) -> None:
    fleet = SentinelFleet(network)
    fleet.tolerate_pauses()
    await_ready(fleet, *fleet.servers)
    primary, replica = fleet.primary(), fleet.replicas()[0]
    for hanging in (replica, primary):
        with hanging.paused():
            began = time.monotonic()
            assert "does not answer in time" in readiness(fleet, replica)
            bounds.at_most(3 if IS_FULL else math.inf, "seconds for an answer", {hanging: time.monotonic() - began})

    replica.stop()
    await_reason(fleet, replica, "Connection refused")
    primary.redis.config_set("rdb-key-save-delay", NEVER_US // 10)
    replica.start()
    await_reason(fleet, replica, "full sync")

    # With a preamble, Valkey 9.1 and later take the file of the sync as their AOF, and have nothing to write.
    replica.redis.config_set("rdb-key-save-delay", NEVER_US, "aof-use-rdb-preamble", "no")
    primary.redis.config_set("rdb-key-save-delay", 0)
    primary.ask("CLIENT", "KILL", "TYPE", "replica")
    await_reason(fleet, replica, "still writing its AOF")
    replica.redis.config_set("appendonly", "no")
    await_reason(fleet, replica, "has no AOF")
    replica.redis.config_set("rdb-key-save-delay", 0, "appendonly", "yes")
    await_ready(fleet, replica)


def test_a_replica_is_ready_when_all_sentinels_reach_it(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    replica, other = fleet.replicas()
    replica.stop()
    with network.partition(([replica.host], [other.host])):
        replica.start()
        fleet.await_replicas()
        await_reason(fleet, replica, "not all sentinels")
    await_ready(fleet, replica)


def test_a_new_installation_and_a_start_of_all_servers_become_ready(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    for unit in [*fleet.sentinels, *fleet.servers]:
        unit.stop(signal.SIGKILL)
    alone = fleet.install_host(None)
    alone.start()
    await_reason(fleet, alone, "26379")
    fleet.sentinels[-1].start()

    for server in fleet.servers:
        for unit in fleet.units(server.host):
            unit.start()
        await_ready(fleet, server)


def test_a_replaced_primary_is_ready_only_as_a_replica(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    old = fleet.primary()
    for unit in fleet.units(old.host):
        unit.stop(signal.SIGKILL)
    fleet.sentinels[1].ask("SENTINEL", "FAILOVER", "main")
    observe(lambda: fleet.primary() is not old and fleet.counted() == 1)
    for unit in fleet.units(old.host):
        unit.start()  # both still take this server for the primary
    await_ready(fleet, old)
    assert old in fleet.replicas()


def test_the_nodes_of_a_cluster_become_ready(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=4)
    fleet.start_node()  # as in a new installation, it is in no cluster yet
    await_ready(fleet, *fleet.servers)
    primary, (replica,) = fleet.primary(), fleet.replicas()
    assert "keeps its role" in fleet.run(primary.host, HAND_OVER)[1]

    for server in fleet.servers:
        server.stop(signal.SIGKILL)
    primary.start()
    await_ready(fleet, primary)
    primary.redis.config_set("rdb-key-save-delay", NEVER_US // 10)
    replica.start()
    observe(lambda: "no replica has caught up" in readiness(fleet, primary))
    primary.redis.config_set("rdb-key-save-delay", 0)
    primary.ask("CLIENT", "KILL", "TYPE", "replica")
    for server in fleet.servers:
        server.start()
    await_ready(fleet, *fleet.servers)


def test_the_servers_recover_if_no_sigterm_follows_a_hand_over(network: Network) -> None:
    fleet = SentinelFleet(network, sentinel_password="other")
    fleet.await_replicas()
    old = fleet.primary()
    token = observe(lambda: old.try_lock("me/1"))
    assert "keeps its role" in fleet.run(fleet.replicas()[0].host, HAND_OVER)[1]

    assert fleet.run(old.host, HAND_OVER) == (0, f"done: the primary is {fleet.primary()}\n")
    assert fleet.primary() is not old

    def has_recovered() -> bool:
        assert old.try_lock("me/1") is None
        return fleet.counted() == 2

    observe(has_recovered)
    assert observe(lambda: fleet.primary().try_lock("me/1")) == token
    assert observe(lambda: old.redis.config_get("repl-ping-replica-period")) == {"repl-ping-replica-period": "1"}


@pytest.mark.parametrize("fault", ["does not answer in time", "NOGOODSLAVE"])
def test_a_hand_over_that_fails_leaves_the_primary_working(network: Network, bounds: Bounds, fault: str) -> None:
    fleet = SentinelFleet(network, "replica-priority 0")
    fleet.await_replicas()
    primary, command = fleet.primary(), [*HAND_OVER, "--pause-ms", "600000"]
    began = time.monotonic()
    with nullcontext() if fault == "NOGOODSLAVE" else fleet.sentinels[0].paused():
        code, printed = fleet.run(primary.host, command)
    bounds.at_most(20 if IS_FULL else math.inf, "seconds", {"hand-over": time.monotonic() - began})
    assert code == 1
    assert fault in printed
    observe(lambda: primary.try_lock("me/1"))
    assert primary.redis.config_get("repl-ping-replica-period") == {"repl-ping-replica-period": "1"}


def test_a_hand_over_asks_no_sentinel_in_tilt_mode(network: Network, bounds: Bounds) -> None:
    fleet = SentinelFleet(network, sentinel_password="other")
    fleet.await_replicas()
    old, (local, *others) = fleet.primary(), fleet.sentinels
    token = observe(lambda: old.try_lock("me/1"))
    for sentinel in fleet.sentinels:
        sentinel.ask("SENTINEL", "DEBUG", "tilt-period", 600_000)
    with local.paused(), others[0].paused(), others[1].paused():
        time.sleep(2.5)  # a sentinel notices a stall of over 2 s
    observe(lambda: all(sentinel.redis.info()["sentinel_tilt"] for sentinel in fleet.sentinels))

    began = time.monotonic()
    code, printed = fleet.run(old.host, HAND_OVER)
    bounds.at_most(20 if IS_FULL else math.inf, "seconds", {"hand-over": time.monotonic() - began})
    assert code == 1
    assert "TILT" in printed
    for sentinel in fleet.sentinels:
        assert "failover" not in sentinel.redis.sentinel_master("main")["flags"]

    # The sentinel that is tried first hangs.
    first = local.redis.sentinel_sentinels("main")[0]["ip"]
    able, hanging = sorted(others, key=lambda sentinel: sentinel.host.address == first)
    able.ask("SENTINEL", "DEBUG", "tilt-period", 1)
    observe(lambda: not able.redis.info()["sentinel_tilt"])
    with hanging.paused():
        code, printed = fleet.run(old.host, HAND_OVER)
    assert code == 0, printed
    observe(lambda: fleet.primary() is not old)
    assert observe(lambda: fleet.primary().try_lock("me/1")) == token
