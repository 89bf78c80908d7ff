"""A request that a library has given up must never run later.

The kernel keeps what a closed socket has not delivered, and sends it again after 0.2, 0.6, 1.4, 3, 6, 13 and 25 s. So a
request from the start of a partition of 8 s arrives some seconds after its end, when the client has gone on.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack
from statistics import median

import pytest
from bounds import BACK_WITHIN, Bounds
from clients import WRITERS, Client, for_each, meanwhile, one_of_each, sleep_until
from hosts import Network
from setups import Cluster, Quorum, Sentinel, Setup, Single, observe, on
from worker import Failed

LONG_TTL_MS = 120_000  # a late grant outlasts the test
PARTITION = 8  # longer than the libraries wait for a reply
RELEASE_TIME = 3  # for a release that is repeated in the background


def succeeds(request: Callable[[], object]) -> bool:
    try:
        request()
    except Failed:
        return False
    return True


def expect_free_locks(setup: Setup, clients: list[Client], bounds: Bounds) -> None:
    clients[0].host.await_delivery()
    time.sleep(RELEASE_TIME)
    leases = {client: max(setup.leases(client.lock)) for client in clients}
    bounds.at_most(0, "seconds left of a lease without a holder", leases)


def hold_for_writes(network: Network, setup: Setup, clients: list[Client]) -> Setup:
    """Returns where the data is."""
    data = Single(network) if isinstance(setup, Quorum) else setup
    for client in clients:
        client.acquire(client.lock, ttl=LONG_TTL_MS)
        if data is not setup:
            client.fence(data)
        client.write(client.key, 0)
        client.transaction(["INCRBY", client.key, "0"])
    return data


def across_a_partition(network: Network, action: Callable[[Client], None], clients: list[Client]) -> None:
    """The action begins in a partition, and ends after it."""
    host = clients[0].host
    with ExitStack() as acting, network.isolation(host):
        acting.enter_context(meanwhile(action, clients))
        time.sleep(PARTITION)
    host.await_delivery()


@on(Single, Quorum)
def test_no_late_acquire_after_a_wait(network: Network, setup: Setup, libraries: list[str], bounds: Bounds) -> None:
    host = network.add_host()
    clients = one_of_each(libraries, host, setup)
    for client in clients:
        setup.occupy(client.lock)

    def take_a_turn(client: Client) -> float:
        client.acquire(client.lock, ttl=LONG_TTL_MS)
        client.release()
        return time.monotonic()

    with meanwhile(take_a_turn, clients) as finished:
        for client in clients:
            setup.await_waiters(client.lock, 1)
        with network.isolation(host):
            time.sleep(PARTITION)
        for client in clients:
            setup.vacate(client.lock)
        freed = time.monotonic()

    delays = {client: max(moment - freed, 0) for client, moment in finished.items()}
    bounds.at_most(BACK_WITHIN, "seconds from the healing to the end of the turn", delays)
    expect_free_locks(setup, clients, bounds)


@on(Single, Quorum)
def test_no_late_acquire_after_a_timeout(network: Network, setup: Setup, libraries: list[str], bounds: Bounds) -> None:
    host = network.add_host()
    clients = one_of_each(libraries, host, setup)

    def give_up(client: Client) -> None:
        with pytest.raises(Failed):
            client.acquire(client.lock, ttl=LONG_TTL_MS, wait=1000)

    with network.isolation(host):
        began = time.monotonic()
        for_each(give_up, clients)
        sleep_until(began + PARTITION)

    expect_free_locks(setup, clients, bounds)


@on(Single, Quorum)
def test_no_late_renewal_shortens_hold_at_least(
    network: Network, setup: Setup, libraries: list[str], bounds: Bounds
) -> None:
    ttl, minimum = 30, 300
    host = network.add_host()
    clients = one_of_each(libraries, host, setup)
    began = time.monotonic()
    for_each(lambda client: client.acquire(client.lock, ttl=1000 * ttl, hold_at_least=1000 * minimum), clients)

    stall = ttl / 3 + 6  # each library has sent a renewal by then, and has stopped waiting for the reply
    with network.stalled_renewals():
        time.sleep(stall)
        for client in clients:
            # The median, because a server that was left out of the grant gets the lease later, and not by a renewal.
            assert median(setup.leases(client.lock)) < ttl - stall + 1, f"a renewal of {client} got through"
    if isinstance(setup, Quorum):
        time.sleep(1)  # a release has only 1 s there, and could spend it behind a renewal that is yet to be sent again
    for_each(Client.release, clients)
    host.await_delivery()
    time.sleep(RELEASE_TIME)

    taken = {client: median(setup.leases(client.lock)) + time.monotonic() - began for client in clients}
    bounds.at_least(minimum - 1, "seconds for which the lock stays taken", taken)


@on(Single, Quorum, Sentinel, Cluster)
@pytest.mark.libraries(WRITERS)
def test_no_late_transaction_pays_twice(network: Network, setup: Setup, libraries: list[str], bounds: Bounds) -> None:
    clients = one_of_each(libraries, network.add_host(), setup)
    data = hold_for_writes(network, setup, clients)

    def payments(client: Client) -> int:
        return int(data.primary().redis.get(client.key))

    def pay(client: Client) -> bool:
        """After an error the transaction may have run, so a careful program looks before it pays again."""
        return payments(client) > 0 or succeeds(lambda: client.transaction(["INCR", client.key]))

    def pay_once(client: Client) -> None:
        observe(lambda: pay(client))
        client.release()

    across_a_partition(network, pay_once, clients)

    bounds.at_most(1, "payments", {client: payments(client) for client in clients})


@on(Single, Quorum, Sentinel, Cluster)
@pytest.mark.libraries(WRITERS)
def test_no_late_write_replaces_a_newer_one(
    network: Network, setup: Setup, libraries: list[str], bounds: Bounds
) -> None:
    clients = one_of_each(libraries, network.add_host(), setup)
    data = hold_for_writes(network, setup, clients)

    def write_twice(client: Client) -> None:
        observe(lambda: succeeds(lambda: client.write(client.key, 1)))
        observe(lambda: succeeds(lambda: client.write(client.key, 2)))

    across_a_partition(network, write_twice, clients)

    values = {client: int(data.primary().redis.get(client.key)) for client in clients}
    bounds.at_least(2, "the value after writes of 1 and 2", values)
