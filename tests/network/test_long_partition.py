"""After a partition of 30 s, the kernel retries an old connection only 20 s later. Clients must not wait for that."""

import time
from statistics import median

from bounds import BACK_WITHIN, Bounds
from clients import WITH_TRANSPORT, Client, for_each, meanwhile, one_of_each, sleep_until
from hosts import Network
from setups import Cluster, Quorum, Sentinel, Setup, Single, on, only

TTL = 34
CLOCK_ALLOWANCE = TTL / 100  # a library ends its lease this much before the server does


# How soon Go and Java find the servers of Sentinel or a cluster again is up to their drivers.
@on(Single, Quorum, only(WITH_TRANSPORT, Sentinel), only(WITH_TRANSPORT, Cluster))
def test_waiters_and_holders_are_back_at_once(
    network: Network, setup: Setup, libraries: list[str], bounds: Bounds
) -> None:
    host = network.add_host()
    waiters, holders = one_of_each(libraries, host, setup), one_of_each(libraries, host, setup)
    wanted = {client: client.lock + ":wanted" for client in waiters}
    for name in wanted.values():
        setup.occupy(name)

    def acquire(client: Client) -> float:
        client.acquire(wanted[client], ttl=20_000)
        return time.monotonic()

    def end_of_lease(client: Client) -> float:
        return time.monotonic() + median(setup.leases(client.lock))

    with meanwhile(acquire, waiters) as granted:
        for name in wanted.values():
            setup.await_waiters(name, 1)
        for_each(lambda client: client.acquire(client.lock, ttl=1000 * TTL), holders)
        with network.isolation(host):
            ends = [end_of_lease(client) for client in holders]
            for name in wanted.values():
                setup.vacate(name)  # the grant that follows is lost, and expires
            sleep_until(min(ends) - CLOCK_ALLOWANCE - BACK_WITHIN)
        healed = time.monotonic()

        sleep_until(max(ends) + 1)
        left = {client: 0 if client.lost() else end_of_lease(client) - time.monotonic() for client in holders}

    bounds.at_least(TTL / 2, "seconds of lease that the holder has after its old lease has ended", left)
    delays = {client: moment - healed for client, moment in granted.items()}
    bounds.at_most(BACK_WITHIN, "seconds from the healing to the waiter's grant", delays)
