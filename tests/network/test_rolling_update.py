"""Rolling updates by SIGTERM, with the commands of docs/maintenance.md, while a bank and leaders run.

With LOCKFENCE_LENGTH=full, there are more cases, a full sync takes longer than the TTL, and the pauses are asserted.
Otherwise a full sync only takes longer than `lockfence.replica-wait-ms`.
"""

import math
import time
from collections.abc import Callable
from contextlib import closing

import pytest
from bounds import Bounds
from business import LIBRARIES, Business, longest_gap
from fleet import ClusterFleet, Fleet, SentinelFleet, Unit
from hosts import Network
from length import IS_FULL
from manual import pod_command, unit_command
from setups import observe
from terminal import Terminal
from topologies import installed_server, succeeds

TTL = 60
SYNC = 1.1 * TTL if IS_FULL else 17
REDIS, VALKEY = "system", "valkey-9.1"

# For each: the command before SIGTERM, and the one that returns when the next server may stop.
SYSTEMD = unit_command("ExecStop"), unit_command("ExecStartPost")
KUBELET = ["sh", "-c", 'until "$@"; do sleep 1; done; sleep 10', "sh"]
KUBERNETES = pod_command("preStop"), KUBELET + pod_command("startupProbe")
ONLY_PING = ["true"], ["redis-cli", "-e", "PING"]

pytestmark = [pytest.mark.longest, pytest.mark.timeout(1800), pytest.mark.usefixtures("password")]


def under_sentinel(network: Network) -> Fleet:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    return fleet


def in_a_cluster(network: Network) -> Fleet:
    fleet = ClusterFleet(network, node_timeout=15 if IS_FULL else 8)
    with closing(Terminal(fleet)) as terminal:
        terminal.follow("Add a replica to a shard", fleet.start_node(), fleet.primary())
    return fleet


def update(fleet: Fleet, server: Unit, before_stop: list[str], after_start: list[str]) -> None:
    code, printed = fleet.run(server.host, before_stop)
    assert code == 0, printed
    for action in (Unit.stop, Unit.start):
        for unit in fleet.units(server.host):
            action(unit)
    code, printed = fleet.run(server.host, ["env", f"MAINPID={server.redis.info()['process_id']}", *after_start])
    assert code == 0, printed


CASES = [(under_sentinel, REDIS, 2, KUBERNETES), (in_a_cluster, VALKEY, 0, SYSTEMD)]
if IS_FULL:
    CASES += [(under_sentinel, VALKEY, 0, SYSTEMD), (under_sentinel, REDIS, 1, SYSTEMD)]
    CASES += [(in_a_cluster, REDIS, 2, KUBERNETES)]


@pytest.mark.parametrize(("start", "kind", "primarys_turn", "commands"), CASES)
def test_a_rolling_update_loses_nothing(
    network: Network,
    bounds: Bounds,
    monkeypatch: pytest.MonkeyPatch,
    start: Callable[[Network], Fleet],
    kind: str,
    primarys_turn: int,
    commands: tuple[list[str], list[str]],
) -> None:
    if kind != REDIS:
        monkeypatch.setenv("REDIS_SERVER", installed_server(kind))
    fleet = start(network)
    order = fleet.replicas()
    order.insert(primarys_turn, fleet.primary())
    business = Business(fleet, LIBRARIES, TTL)
    with business.running():
        for server in order:
            fleet.slow_down(SYNC)
            role = "primary" if server is fleet.primary() else "replica"
            limit = 3 if role == "primary" and fleet.sentinels else fleet.setting(server) / 1000 + 3
            began = time.monotonic()
            update(fleet, server, *commands)
            assert server in fleet.replicas()
            business.await_transfers()
            business.check_leaders()
            pause = {role: longest_gap(business.grants, began)}
            bounds.at_most(limit if IS_FULL else math.inf, "seconds without locks", pause)
    business.check_books()


def test_an_update_that_waits_only_for_ping_loses_writes(network: Network) -> None:
    fleet = under_sentinel(network)
    old, (first, second) = fleet.primary(), fleet.replicas()
    business = Business(fleet, LIBRARIES[:1], TTL)
    with business.running():
        old.redis.config_set("rdb-key-save-delay", 3_000_000)  # no full sync ends
        update(fleet, first, *ONLY_PING)
        observe(lambda: old.redis.info("lockfence")["lockfence_replicas_counted"] == 1)
        business.await_transfers()
    update(fleet, second, *ONLY_PING)

    # Sentinel chooses between restarted replicas by their random ids. This is the unlucky choice.
    second.redis.config_set("replica-priority", 0)
    sentinel = fleet.sentinels[0]
    observe(lambda: any(each["slave-priority"] == 0 for each in sentinel.redis.sentinel_slaves("main")))
    observe(lambda: succeeds(lambda: sentinel.ask("SENTINEL", "FAILOVER", "main")))
    observe(lambda: fleet.primary() is first)
    assert business.lost_transfers()
