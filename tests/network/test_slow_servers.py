"""Follows "Stop a slow server" in docs/recovery.md beside a bank."""

import json
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path

import pytest
import redis
from bounds import Bounds
from business import LIBRARIES, Business, longest_gap
from fleet import ClusterFleet, Fleet, SentinelFleet, Unit
from hosts import Host, Network
from length import IS_FULL
from manual import blocks, procedure
from setups import observe
from terminal import Terminal
from topologies import installed_server

Start = Callable[[Network], Fleet]
Fault = Callable[[Fleet, Unit], AbstractContextManager[None]]

DOCTOR, SLOWLOG, STOP, CHECK, START = blocks("recovery.md", "Stop a slow server")
# Runs for ARGV[1] microseconds.
BUSY_SCRIPT = """
local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
local finish = now() + ARGV[1]
while now() < finish do end
"""

pytestmark = pytest.mark.usefixtures("password", "disks")
long = pytest.mark.skipif(not IS_FULL, reason="needs LOCKFENCE_LENGTH=full")


def under_sentinel(network: Network) -> Fleet:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    return fleet


def under_patient_sentinels(network: Network) -> Fleet:
    """With the manual's longer timeout, two slow syncs in a row start no failover."""
    fleet = under_sentinel(network)
    for sentinel in fleet.sentinels:
        sentinel.ask("SENTINEL", "SET", "main", "down-after-milliseconds", 8000)
    return fleet


def in_a_cluster(network: Network) -> Fleet:
    fleet = ClusterFleet(network, node_timeout=15)
    with closing(Terminal(fleet)) as terminal:
        terminal.follow("Add a replica to a shard", fleet.start_node(), fleet.primary())
    return fleet


@contextmanager
def slow_disk(_fleet: Fleet, server: Unit) -> Iterator[None]:
    mark = Path(server.redis.config_get("dir")["dir"], "slow")
    mark.touch()
    yield
    mark.unlink()


@contextmanager
def repeating(action: Callable[[], object], pause: float) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(pause):
            action()

    with ThreadPoolExecutor() as threads:
        repeated = threads.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        repeated.result()


def flapping_link(fleet: Fleet, server: Unit) -> AbstractContextManager[None]:
    def flap() -> None:
        with fleet.network.isolation(server.host):
            time.sleep(1.5)

    return repeating(flap, 5)


def packet_loss(fleet: Fleet, server: Unit) -> AbstractContextManager[None]:
    return fleet.network.loss([server.host], 30)


def run(fleet: Fleet, host: Host, block: str) -> tuple[int, str]:
    if isinstance(fleet, ClusterFleet):
        nodes = f"redis+cluster://{fleet.other_primaries[1]}"
    elif fleet.sentinels:
        nodes = f"redis+sentinel://{','.join(fleet.addresses())}/main"
    else:
        nodes = f"redis://{next(server for server in fleet.running() if server.ask('ROLE')[0] == 'master')}"
    return fleet.run(host, ["env", f"LOCKFENCE_NODES={nodes}", "sh", "-c", block])


def remarks(fleet: Fleet, host: Host, *kinds: str) -> list[dict[str, str]]:
    report = json.loads(run(fleet, host, f"{DOCTOR.splitlines()[0]} --json")[1])
    return [remark for kind in kinds for remark in report[kind]]


def remedies(fleet: Fleet, host: Host) -> dict[str, str]:
    """What `doctor` advises for each slow server."""
    return {each["server"]: each["remedy"] for each in remarks(fleet, host, "findings") if each["check"] == "slow"}


def alerts(server: Unit) -> int:
    """The number of slow servers that the alerts would see here."""
    info = server.redis.info("lockfence")
    return info["lockfence_slow_replicas"] + info["lockfence_stalling"]


def await_alerts(server: Unit, count: int) -> None:
    end = time.monotonic() + 120
    while alerts(server) != count:
        assert time.monotonic() < end, server.redis.info("lockfence")
        time.sleep(0.5)


def stop_as_advised(fleet: Fleet, desk: Host, slow: Unit, remedy: str) -> float:
    """Steps 2 to 5. Returns the time of the stop."""
    assert remedy.startswith("stop this server")
    _, slow_log = run(fleet, slow.host, SLOWLOG)  # the exit code is grep's
    assert "(error)" not in slow_log
    assert set(re.findall('"(.*)"', slow_log)) <= {"CONFIG", "REWRITE"}
    check = CHECK
    if isinstance(fleet, ClusterFleet):
        (lock,) = re.findall("'(.*)'", remedy)
        slot, witness = slow.ask("CLUSTER", "KEYSLOT", lock), fleet.other_primaries[1]
        (shard,) = (servers for first, last, *servers in witness.ask("CLUSTER", "SLOTS") if first <= slot <= last)
        assert slow.host.address in [server[0] for server in shard]
        check = CHECK.replace("lock:{check}", lock)
    assert fleet.ssh(slow.host.address, STOP.split()) == 0
    stopped = time.monotonic()
    assert run(fleet, desk, check)[0] == 0
    return stopped


def assert_failover_is_refused(fleet: Fleet, host: Host, replica: Unit) -> None:
    target = ["--sentinels", ",".join(fleet.addresses())] if fleet.sentinels else [replica.address]
    code, printed = fleet.run(host, ["lockfence-maintain", "failover", *target])
    assert code == 1
    assert f"the replica {replica} is slow" in printed
    assert replica.ask("ROLE")[0] == "slave"


def test_a_slow_replica_is_named_and_not_promoted(network: Network) -> None:
    fleet = under_sentinel(network)
    primary, replica = fleet.primary(), fleet.replicas()[1]

    def is_reported_after_a_write() -> bool:
        primary.redis.incr("writes")
        time.sleep(4)
        return primary.redis.info("lockfence")["lockfence_slow_replicas"] > 0

    with slow_disk(fleet, replica):
        observe(is_reported_after_a_write)
        assert_failover_is_refused(fleet, primary.host, replica)
        primary.redis.incr("writes")
        assert replica.address in remedies(fleet, primary.host)


@long
@pytest.mark.parametrize(
    ("start", "kind", "fault", "role"),
    [
        (under_patient_sentinels, "system", slow_disk, "primary"),
        (under_sentinel, "valkey-9.1", slow_disk, "replica"),
        (under_sentinel, "valkey-9.1", flapping_link, "replica"),
        (under_sentinel, "system", packet_loss, "replica"),
        (in_a_cluster, "valkey-9.1", slow_disk, "primary"),
        (in_a_cluster, "system", slow_disk, "replica"),
        (in_a_cluster, "system", flapping_link, "replica"),
        (in_a_cluster, "valkey-9.1", packet_loss, "replica"),
    ],
)
def test_stopping_the_slow_server_restores_locking(
    network: Network, bounds: Bounds, monkeypatch: pytest.MonkeyPatch, start: Start, kind: str, fault: Fault, role: str
) -> None:
    if kind != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(kind))
    fleet, desk = start(network), network.add_host()
    primary = fleet.primary()
    slow = primary if role == "primary" else fleet.replicas()[1]
    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        business.await_transfers()
        with fault(fleet, slow):
            began = time.monotonic()
            await_alerts(primary, 1)
            bounds.at_most(90, "seconds until INFO reports it", {role: time.monotonic() - began})
            if role == "replica":
                assert_failover_is_refused(fleet, desk, slow)
            advice = remedies(fleet, desk)
            assert list(advice) == [slow.address]
            stopped = stop_as_advised(fleet, desk, slow, advice[slow.address])
            business.await_transfers()
            bounds.at_most(35, "seconds without locks", {role: longest_gap(business.grants, stopped)})
            assert remedies(fleet, desk) == {}
        assert fleet.ssh(slow.host.address, START.split()) == 0
        observe(lambda: fleet.counted() == 2)
        observe(lambda: "loses no lock" in run(fleet, desk, DOCTOR)[1])
    business.check_books()


@long
def test_a_slow_primary_that_the_sentinels_have_replaced_is_still_named(network: Network) -> None:
    def named_as_slow() -> set[str]:
        """A replica gets a finding only if it has caught up, and so pauses locking. Until then, it gets a note."""
        late = {each["server"] for each in remarks(fleet, desk, "notes") if "this server is slow" in each["message"]}
        return late | remedies(fleet, desk).keys()

    fleet, desk = under_sentinel(network), network.add_host()
    slow = fleet.primary()
    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        business.await_transfers()
        with slow_disk(fleet, slow):
            with slow.paused():
                observe(lambda: fleet.primary() is not slow)
            observe(lambda: slow.ask("ROLE")[0] == "slave")
            observe(lambda: named_as_slow() == {slow.address})
            assert run(fleet, desk, CHECK)[0] == 0
            business.await_transfers()
        observe(lambda: fleet.counted() == 2)
        observe(lambda: "loses no lock" in run(fleet, desk, DOCTOR)[1])
    business.check_books()


@long
@pytest.mark.parametrize("kind", ["system", "valkey-9.1"])
def test_two_slow_primaries_of_three_are_stopped_in_turn(
    network: Network, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    def write(primary: Unit, key: str) -> None:
        with suppress(redis.RedisError):  # it is stopped, or the cluster is down during the other's failover
            primary.redis.incr(key)

    if kind != "system":
        monkeypatch.setenv("REDIS_SERVER", installed_server(kind))
    fleet, desk = ClusterFleet(network, node_timeout=15), network.add_host()
    one, other = fleet.primary(), fleet.other_primaries[0]
    barred: dict[str, Unit] = {}  # one of each primary's two replicas
    with closing(Terminal(fleet)) as terminal:
        for primary in (one, other, other):
            barred[primary.address] = fleet.start_node()
            terminal.follow("Add a replica to a shard", barred[primary.address], primary)
    tokens = {key: primary.ask("LOCK.ACQUIRE", key, "ann", 600_000) for primary, key in [(one, "{a}"), (other, "{b}")]}
    slow = {primary.address: primary for primary in (one, other)}
    with (
        slow_disk(fleet, one),
        slow_disk(fleet, other),
        repeating(lambda: write(one, "{a}writes"), 1),
        repeating(lambda: write(other, "{b}writes"), 1),
    ):
        for primary in slow.values():
            await_alerts(primary, 1)
        advice = remedies(fleet, desk)
        assert all("cluster-replica-no-failover yes" in advice[address] for address in slow)
        for replica in barred.values():
            replica.redis.config_set("cluster-replica-no-failover", "yes")
        while slow:
            for primary in slow.values():
                await_alerts(primary, 1)
            advice = remedies(fleet, desk)
            assert advice.keys() == slow.keys()
            (address,) = (address for address, remedy in advice.items() if "stop this server" in remedy)
            stop_as_advised(fleet, desk, slow.pop(address), advice[address])
            barred[address].redis.config_set("cluster-replica-no-failover", "no")
    for key, token in tokens.items():
        check = f"redis-cli -c -h {fleet.other_primaries[1].host.address} FENCE.WRITE '{key}' {token} '{key}data' kept"
        assert run(fleet, desk, check) == (0, "OK\n")


@long
def test_a_primary_without_sentinels_is_demoted_before_it_is_stopped(network: Network) -> None:
    def write() -> None:
        for server in fleet.running():
            with suppress(redis.RedisError):  # it is a replica
                server.redis.incr("writes")

    fleet, desk = under_sentinel(network), network.add_host()
    slow, replica = fleet.primary(), fleet.replicas()[0]
    while fleet.sentinels:
        fleet.sentinels.pop().stop()
    assert slow.try_lock("ann")
    with slow_disk(fleet, slow), repeating(write, 1):
        await_alerts(slow, 1)
        remedy = remedies(fleet, desk)[slow.address]
        assert remedy.startswith("do not stop any server")
        assert "lockfence-maintain failover" in remedy
        code, printed = run(fleet, desk, procedure("Fail over by hand", replica))
        assert code == 0, printed
        await_alerts(replica, 1)
        stop_as_advised(fleet, desk, slow, remedies(fleet, desk)[slow.address])
    assert "ann" in str(replica.ask("LOCK.INFO", "{a}lock"))


@long
def test_slow_reads_on_a_replica_are_found_before_it_is_stopped(network: Network) -> None:
    def report() -> None:
        replica.ask("EVAL_RO", BUSY_SCRIPT, 0, 2_000_000)
        for _ in range(12):  # more than a plain SLOWLOG GET shows
            replica.ask("EVAL_RO", BUSY_SCRIPT, 0, 20_000)

    fleet, desk = under_sentinel(network), network.add_host()
    primary, replica = fleet.primary(), fleet.replicas()[1]
    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        with repeating(report, 4):
            await_alerts(primary, 1)
            assert "unless slow commands (see SLOWLOG GET 128" in remedies(fleet, desk)[replica.address]
        code, printed = run(fleet, replica.host, SLOWLOG)
        assert code == 0
        assert "EVAL_RO" in printed
        await_alerts(primary, 0)
        assert run(fleet, desk, CHECK)[0] == 0
    business.check_books()


@long
def test_a_healthy_replica_is_promoted_beside_one_that_was_slow(network: Network) -> None:
    fleet = in_a_cluster(network)
    primary, (healthy, slow) = fleet.primary(), fleet.replicas()
    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        with slow_disk(fleet, slow):
            await_alerts(primary, 1)
        assert_failover_is_refused(fleet, primary.host, slow)
        assert fleet.run(primary.host, ["lockfence-maintain", "failover", healthy.address])[0] == 0
        assert fleet.primary() is healthy
    business.check_books()


@long
@pytest.mark.parametrize("other", ["slow", "stopped"])
def test_a_replica_that_locking_needs_is_not_to_be_stopped_and_recovery_clears_its_finding(
    network: Network, other: str
) -> None:
    fleet = under_sentinel(network)
    primary, (first, second) = fleet.primary(), fleet.replicas()
    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        with slow_disk(fleet, second):
            if other == "stopped":
                second.stop()
                observe(lambda: primary.redis.info("lockfence")["lockfence_replicas_counted"] == 1)
            with slow_disk(fleet, first):
                await_alerts(primary, len(fleet.replicas()))
                advice = remedies(fleet, primary.host)
        assert first.address in advice
        assert all(remedy.startswith("do not stop") for remedy in advice.values())
        await_alerts(primary, 0)
        assert remedies(fleet, primary.host) == {}
    business.check_books()


@long
@pytest.mark.parametrize("start", [under_sentinel, in_a_cluster])
def test_a_rolling_update_with_slow_full_syncs_and_a_crash_raise_no_alert(network: Network, start: Start) -> None:
    fleet = start(network)

    def await_calmly(check: Callable[[], bool]) -> None:
        def is_done() -> bool:
            assert not any(map(alerts, fleet.running()))
            return check()

        observe(is_done)

    def restart(server: Unit) -> None:
        server.start()
        await_calmly(lambda: fleet.run(server.host, ["lockfence-maintain", "ready"])[0] == 0)
        await_calmly(lambda: fleet.counted() == 2)

    business = Business(fleet, LIBRARIES[:1], 60)
    with business.running():
        for server in [*fleet.replicas(), fleet.primary()]:
            assert fleet.run(server.host, ["lockfence-maintain", "hand-over"])[0] == 0
            fleet.slow_down(0)
            server.stop()
            fleet.slow_down(8)
            restart(server)
        old = fleet.primary()
        old.stop(signal.SIGKILL)
        await_calmly(lambda: fleet.primary() is not old)
        restart(old)
        assert remedies(fleet, old.host) == {}
    business.check_books()
