"""The recipe "Update a value" through a planned failover: a holder writes what it has read."""

from collections.abc import Callable

import pytest
from clients import WRITERS, Client, for_each, one_of_each
from hosts import Network
from setups import ClusterWithReplicaWait, Replicated, SentinelWithReplicaWait, observe, on
from worker import PYTHON, Failed

ELSEWHERE = 5  # what other holders add on the new primary
WAIT_MS = 30_000

Read = Callable[[Client], str]


def fenced_read(client: Client) -> str:
    return client.call("GET", client.key)


def add_one(client: Client, read: Read) -> None:
    """Reads again after an error, as a program may while its client moves. A write that fails ends the test."""

    def attempt() -> str | None:
        try:
            return read(client)
        except Failed:
            return None

    client.acquire(client.lock, wait=WAIT_MS)
    client.write(client.key, int(observe(attempt)) + 1)
    client.release()


def lost_updates(setup: Replicated, clients: list[Client], read: Read) -> dict[Client, int]:
    old = setup.primary()
    old.redis.mset({client.key: 0 for client in clients})
    for_each(lambda client: add_one(client, read), clients)
    observe(lambda: not any(old.lock_info(client.lock)["holders"] for client in clients))
    setup.await_health()

    # Sentinel demotes the old primary after about 10 s. Here it never can, so the test has all the time that it needs.
    old.ask("ACL", "SETUSER", "default", "-slaveof", "-replicaof")
    setup.plan_failover()
    setup.await_promotion(old)
    new = setup.primary()
    observe(lambda: new.is_primary() and new.replica_wait_state() == "ok")
    for client in clients:
        new.redis.incrby(client.key, ELSEWHERE)

    for_each(lambda client: add_one(client, read), clients)
    return {client: 2 + ELSEWHERE - int(new.redis.get(client.key)) for client in clients}


@on(SentinelWithReplicaWait, ClusterWithReplicaWait)
@pytest.mark.libraries(WRITERS)
def test_a_fenced_read_loses_no_update(network: Network, setup: Replicated, libraries: list[str]) -> None:
    clients = one_of_each(libraries, network.add_host(), setup)
    assert lost_updates(setup, clients, fenced_read) == dict.fromkeys(clients, 0)


@on(SentinelWithReplicaWait)
@pytest.mark.libraries(PYTHON)
def test_a_plain_read_loses_updates(network: Network, setup: Replicated, libraries: list[str]) -> None:
    """The control. redis-py stays with the old primary for as long as its connection lasts.

    A client that also takes locks leaves when a lock request notices the failover, so the reads have one of their own.
    """
    host = network.add_host()
    clients = one_of_each(libraries, host, setup)
    readers = dict(zip(clients, one_of_each(libraries, host, setup), strict=True))

    def plain_read(client: Client) -> str:
        return readers[client].get(client.key)

    assert lost_updates(setup, clients, plain_read) == dict.fromkeys(clients, ELSEWHERE)
