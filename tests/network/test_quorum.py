"""Waiting on a quorum whose servers do not all look the same."""

import time

from bounds import Bounds
from clients import Client, for_each, one_of_each
from hosts import Network
from setups import Quorum, Setup, on


@on(Quorum)
def test_clients_that_each_miss_another_server_all_get_turns(
    network: Network, setup: Setup, libraries: list[str], bounds: Bounds
) -> None:
    ttl, counted_for = 5, 20
    hosts = [network.add_host() for _ in setup.servers]
    clients = [client for host in hosts for client in one_of_each(libraries, host, setup)]

    def count_turns(client: Client) -> int:
        turns = 0
        while time.monotonic() < end:
            client.acquire(client.lock, ttl=1000 * ttl)
            turns += start < time.monotonic() < end
            time.sleep(0.2)
            client.release()
        return turns

    with network.partition(*(([host], [server.host]) for host, server in zip(hosts, setup.servers, strict=True))):
        start = time.monotonic() + ttl  # the clients have noticed the partition by then
        end = start + counted_for
        turns = for_each(count_turns, clients)

    rings = {library: [turns[client] for client in clients if client.library == library] for library in libraries}
    totals = {library: sum(ring) for library, ring in rings.items()}
    shares = {library: min(ring) * len(ring) / max(totals[library], 1) for library, ring in rings.items()}
    bounds.at_least(counted_for, f"turns of 0.2 s in {counted_for} s", totals)
    bounds.at_least(1 / 3, "the fewest turns of a client, as a part of an equal share", shares)


@on(Quorum)
def test_a_lease_without_a_holder_on_one_server_blocks_no_waiter(
    network: Network, setup: Setup, libraries: list[str], bounds: Bounds
) -> None:
    def longest_wait(client: Client) -> float:
        """One of the servers keeps the queue of this lock."""
        waits = []
        for server in setup.servers:
            server.ask("LOCK.ACQUIRE", client.lock, "orphan", 10_000, "WAIT", 0)
            began = time.monotonic()
            client.acquire(client.lock)
            waits.append(time.monotonic() - began)
            client.release()
            server.ask("LOCK.RELEASE", client.lock, "orphan")
        return max(waits)

    clients = one_of_each(libraries, network.add_host(), setup)
    # A waiter leaves at its second probe, after 2 s. If a probe is delayed, that takes a further one.
    bounds.at_most(5, "seconds to the grant", for_each(longest_wait, clients))
