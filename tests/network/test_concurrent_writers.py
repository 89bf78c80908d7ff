"""Each library has 100 concurrent writers on one client while the primary is replaced.

A held request blocks its connection. So the primary is cut off just as a deferred request of each library is about to
arrive: only the library's confirmation then stands between that request's reply and its caller.

With LOCKFENCE_LENGTH=full, each setup also runs with the other server and the other command.

At the end, the servers must have every acknowledged grant and write, and no counter may be above 1. If a library never
defers, the test fails. In the controls, each library must lose something: the relay skips the confirmations, or the
setting is off for the libraries that do not defer.
"""

import re
import threading
from contextlib import ExitStack

import pytest
from bounds import Bounds
from bursts import MOVING, STAYING, TAGS, Bursts, Tally
from clients import WRITERS, Client, for_each, meanwhile, one_of_each
from gate import Gate
from hosts import Network
from length import IS_FULL
from nodes import Server
from setups import (
    Cluster,
    ClusterWithoutReplicaWait,
    ClusterWithReplicaWait,
    Replicated,
    SentinelsApart,
    SentinelWithReplicaWait,
    observe,
)
from topologies import installed_server
from worker import DEFER_GRANTS, DEFER_WRITES

HOUR_MS = 3_600_000
PAUSE = 0.3  # seconds between bursts, which leave processor time for other tests
GRANTS, WRITES = "LOCK.ACQUIRE", "FENCE.CALL"
DEFERRING = {GRANTS: DEFER_GRANTS, WRITES: DEFER_WRITES}
REDIS, VALKEY = "system", "valkey-9.1"


def case(setup: type[Replicated], server: str, command: str, libraries: object = WRITERS) -> object:
    """`command` is the one that meets the fault."""
    return pytest.param(setup, server, command, marks=pytest.mark.libraries(libraries))


def cases(always: list[object], in_full_form: list[object]) -> pytest.MarkDecorator:
    each = always + in_full_form if IS_FULL else always
    return pytest.mark.parametrize(("setup", "server", "command"), each, indirect=["setup", "server"])


@pytest.fixture(autouse=True)
def server(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param != REDIS:
        monkeypatch.setenv("REDIS_SERVER", installed_server(request.param))


def pattern(command: str, client: Client) -> str:
    """A library that should defer and does not never matches, which fails the test."""
    request = rf"\*\d+\r\n\$\d+\r\n{re.escape(command)}\r\n\$\d+\r\n{re.escape(STAYING + client.library)}:"
    return request + r"[^*]*DEFER\r\n"


def move_slot(setup: Cluster, target: Server, clients: list[Client], bursts: Bursts) -> None:
    """Key by key, as `redis-cli --cluster reshard` does. It begins during a burst of each client, and ends in one."""
    source = setup.primary()
    slot, target_id = source.ask("CLUSTER", "KEYSLOT", MOVING), target.ask("CLUSTER", "MYID")

    def keys_left() -> int:
        return source.ask("CLUSTER", "COUNTKEYSINSLOT", slot)

    def move_keys(count: int) -> None:
        if keys := source.ask("CLUSTER", "GETKEYSINSLOT", slot, count):
            source.ask("MIGRATE", target.host.address, target.port, "", 0, 30_000, "KEYS", *keys)

    before = keys_left()
    with meanwhile(bursts.send, clients):
        observe(lambda: keys_left() > before)
        target.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", source.ask("CLUSTER", "MYID"))
        source.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        move_keys(keys_left() // 2)
    with meanwhile(bursts.send_until_written, clients):
        observe(lambda: move_keys(100) or keys_left() == 0)
        for each in (target, source):
            each.ask("CLUSTER", "SETSLOT", slot, "NODE", target_id)
    observe(lambda: all(f" {slot}\n" in each.ask("CLUSTER", "NODES") for each in setup.servers))


def fail_over(
    network: Network, setup: Replicated, clients: list[Client], bursts: Bursts, gate: Gate, patterns: list[str]
) -> None:
    """The clients still reach the old primary. It stays cut off from the other servers until it is replaced."""
    old, is_cut = setup.primary(), threading.Event()

    def keep_writing(client: Client) -> None:
        while not is_cut.wait(PAUSE):
            bursts.send(client)

    with ExitStack() as fault:
        with meanwhile(keep_writing, clients), ExitStack() as writing:
            writing.callback(is_cut.set)
            gate.close(patterns)
            fault.enter_context(network.partition(setup.sides(old)))
            gate.open()
        with meanwhile(bursts.send, clients):
            setup.await_promotion(old)
    # Only now: go-redis stays with the old primary for as long as the sentinel that it listens to is cut off.
    for_each(bursts.send_until_written, clients)


def keep_tokens(setup: Replicated) -> None:
    """A free lock must keep its token for the tally."""
    for each in setup.servers:
        each.redis.config_set("lockfence.idle-ttl-ms", HOUR_MS)


def write_through_a_failover(
    network: Network, setup: Replicated, libraries: list[str], command: str, skips_confirmations: bool = False
) -> dict[Client, Tally]:
    keep_tokens(setup)
    gated_host, other_host = network.add_host(), network.add_host()
    gate = Gate(gated_host, setup.primary(), skips_confirmations)
    hosts = {each: gated_host if each in DEFERRING[command] else other_host for each in libraries}
    clients = [Client.connected(library, host, setup) for library, host in hosts.items()]
    bursts, moved = Bursts(clients), {}

    for client in clients:  # one at a time, since the first burst opens many connections
        bursts.send_until_written(client)
    if isinstance(setup, Cluster):
        moved[MOVING] = setup.servers[-1]
        move_slot(setup, moved[MOVING], clients, bursts)
    setup.await_health()
    fail_over(network, setup, clients, bursts, gate, [pattern(command, c) for c in clients if c.host is gated_host])

    primaries = dict.fromkeys(TAGS, setup.primary()) | moved
    return {client: bursts.tally(client, primaries) for client in clients}


@cases(
    always=[case(SentinelWithReplicaWait, REDIS, WRITES), case(ClusterWithReplicaWait, VALKEY, GRANTS)],
    in_full_form=[case(SentinelWithReplicaWait, VALKEY, GRANTS), case(ClusterWithReplicaWait, REDIS, WRITES)],
)
def test_nothing_acknowledged_is_lost(
    network: Network, setup: Replicated, command: str, libraries: list[str], bounds: Bounds
) -> None:
    tallies = write_through_a_failover(network, setup, libraries, command).items()
    bounds.at_least(200, "acknowledged writes", {client: tally.acknowledged_writes for client, tally in tallies})
    bounds.at_most(0, "lost grants", {client: tally.lost_grants for client, tally in tallies})
    bounds.at_most(0, "lost writes", {client: tally.lost_writes for client, tally in tallies})
    bounds.at_most(0, "writes that ran twice", {client: tally.repeated_writes for client, tally in tallies})


@cases(
    always=[case(SentinelWithReplicaWait, REDIS, WRITES, DEFER_WRITES)],
    in_full_form=[case(ClusterWithReplicaWait, VALKEY, GRANTS, DEFER_GRANTS)],
)
def test_without_the_confirmation_some_are_lost(
    network: Network, setup: Replicated, command: str, libraries: list[str], bounds: Bounds
) -> None:
    """The control for the libraries that defer.

    A library's requests wait at the gate until those of all others are there. If that takes over 2 s, the library may
    rightly give them up, and so has nothing to lose. It then gets a failover of its own, where it waits for no other.
    """

    def count_lost(setup: Replicated, libraries: list[str]) -> dict[str, int]:
        tallies = write_through_a_failover(network, setup, libraries, command, skips_confirmations=True).items()
        for host in network.hosts:
            host.kill_processes()
        return {each.library: tally.lost_grants if command == GRANTS else tally.lost_writes for each, tally in tallies}

    lost = count_lost(setup, libraries)
    for library in libraries:
        if not lost[library]:
            lost |= count_lost(type(setup)(network), [library])
    bounds.at_least(1, f"replies to {command} that are lost", lost)


@cases(
    always=[case(SentinelsApart, REDIS, WRITES, WRITERS - {*DEFER_WRITES})],
    in_full_form=[case(ClusterWithoutReplicaWait, VALKEY, WRITES, WRITERS - {*DEFER_WRITES})],
)
def test_without_the_setting_some_are_lost(
    network: Network, setup: Replicated, command: str, libraries: list[str], bounds: Bounds
) -> None:
    """The control for the others. The primary first loses only its replicas, which starts no failover."""
    keep_tokens(setup)
    for each in setup.servers:  # the replicas remain candidates, however long the bursts take
        each.redis.config_set("repl-timeout", HOUR_MS // 1000, "cluster-replica-validity-factor", 0)
    clients = one_of_each(libraries, network.add_host(), setup)
    bursts, old = Bursts(clients), setup.primary()
    with network.partition(([old.host], [replica.host for replica in setup.replicas()])):
        for client in clients:
            bursts.send_until_written(client)
        with network.partition(setup.sides(old)):
            setup.await_promotion(old)

    tallies = {client: bursts.tally(client, dict.fromkeys(TAGS, setup.primary())) for client in clients}.items()
    bounds.at_least(1, "lost grants", {client: tally.lost_grants for client, tally in tallies})
    bounds.at_least(1, f"replies to {command} that are lost", {client: tally.lost_writes for client, tally in tallies})
