"""The primary's host is cut off from the other servers. Clients reach all hosts, and must leave the old primary.

The wait for replicas is off, so the old primary goes on acknowledging writes, and only the library can end the losses.
"""

import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest
from bounds import FOLLOW_WITHIN, NOTICE_WITHIN, Bounds
from clients import PROGRAM, WITH_TRANSPORT, WRITERS, Client, for_each, meanwhile, one_of_each, sleep_until
from hosts import Network
from nodes import Server
from setups import ClusterWithoutReplicaWait, Replicated, SentinelWithoutReplicaWait, Setup, Single, observe, on
from worker import Failed

WATCHED = FOLLOW_WITHIN + 4

# A library may send the two over different connections.
WAYS: dict[str, Callable[[Client, str], object]] = {
    "write": lambda client, key: client.write(key, 1),
    "transaction": lambda client, key: client.transaction(["INCR", key]),
}


@dataclass
class Write:
    way: str
    key: str
    sent: float
    acknowledged: float


def keep_writing(client: Client, stop: threading.Event) -> list[Write]:
    writes = []
    for number, way in enumerate(itertools.cycle(WAYS)):
        if stop.wait(0.05):
            break
        key, sent = f"{client.key}:{number}", time.monotonic()
        try:
            WAYS[way](client, key)
        except Failed:
            continue
        writes.append(Write(way, key, sent, time.monotonic()))
    return writes


def last_loss(writes: list[Write], primary: Server, promoted: float) -> float:
    return max([0, *(write.sent - promoted for write in writes if not primary.redis.exists(write.key))])


def first_success(writes: list[Write], primary: Server, promoted: float) -> float:
    """When both ways to write have worked on the new primary."""
    kept = [write for write in writes if write.acknowledged > promoted and primary.redis.exists(write.key)]
    firsts = [min((write.acknowledged for write in kept if write.way == way), default=math.inf) for way in WAYS]
    return max(firsts) - promoted


@contextmanager
def split_while_writing(network: Network, data: Replicated, writers: list[Client], bounds: Bounds) -> Iterator[None]:
    """Measures the writes. The block runs after them, while the split lasts."""
    data.await_health()
    old, stop = data.primary(), threading.Event()
    with ExitStack() as split:
        with meanwhile(lambda client: keep_writing(client, stop), writers) as writes, ExitStack() as writing:
            writing.callback(stop.set)
            observe(lambda: all(old.redis.exists(f"{client.key}:1") for client in writers))
            split.enter_context(network.partition(data.sides(old)))
            promoted = data.await_promotion(old)
            sleep_until(promoted + WATCHED)

        new = data.primary()
        for what, measure in {"the last write that is lost": last_loss, "writes that are kept": first_success}.items():
            seconds = {client: measure(writes[client], new, promoted) for client in writers}
            bounds.at_most(FOLLOW_WITHIN, f"seconds from the promotion to {what}", seconds)
        yield


@on(SentinelWithoutReplicaWait, ClusterWithoutReplicaWait)
@pytest.mark.libraries(WITH_TRANSPORT)
def test_holders_follow_the_promotion(
    network: Network, setup: Replicated, libraries: list[str], bounds: Bounds
) -> None:
    holders = one_of_each(libraries, network.add_host(), setup)
    for_each(lambda client: client.acquire(client.lock), holders)

    def notice_a_break(client: Client) -> float:
        assert not client.lost(), f"{client} has lost its lock in the failover"
        setup.ask("LOCK.BREAK", client.lock)
        broken = time.monotonic()
        observe(lambda: client.lost() or time.monotonic() > broken + WATCHED)
        return time.monotonic() - broken

    with split_while_writing(network, setup, [client for client in holders if client.library != PROGRAM], bounds):
        delays = for_each(notice_a_break, holders)
    bounds.at_most(NOTICE_WITHIN, "seconds to notice a break on the new primary", delays)


@on(Single)
@pytest.mark.parametrize("data_setup", [SentinelWithoutReplicaWait, ClusterWithoutReplicaWait])
@pytest.mark.libraries(WITH_TRANSPORT & WRITERS)
def test_fences_follow_the_promotion(
    network: Network, setup: Setup, data_setup: Callable[[Network], Replicated], libraries: list[str], bounds: Bounds
) -> None:
    data = data_setup(network)
    holders = one_of_each(libraries, network.add_host(), setup)
    for client in holders:
        client.acquire(client.lock)
        client.fence(data)

    with split_while_writing(network, data, holders, bounds):
        assert not any(client.lost() for client in holders)
