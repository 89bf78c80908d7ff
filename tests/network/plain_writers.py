"""One plain client for each server. It uses that server whenever it can, even a primary that has been replaced."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import redis
from hosts import Network
from nodes import Server
from setups import Replicated, observe

HOUR_MS = 3_600_000
WAIT = 15  # the default's wait time under Sentinel, and a cluster's stock timeout
LONGEST_PAUSE = 25  # a cluster can take half a timeout longer to notice a silent replica


@dataclass
class Acknowledged:
    server: Server
    at: float
    key: str


def keep_writing(server: Server, acknowledged: list[Acknowledged], stop: threading.Event) -> None:
    for number in itertools.count():
        if stop.wait(0.05):
            return
        lock = f"{{a}}{server}:{number}"
        with suppress(redis.ResponseError, redis.ConnectionError):
            token = server.ask("LOCK.ACQUIRE", lock, "me", HOUR_MS)
            acknowledged.append(Acknowledged(server, time.monotonic(), lock))
            server.ask("FENCE.WRITE", lock, token, f"{lock}:data", 1)
            acknowledged.append(Acknowledged(server, time.monotonic(), f"{lock}:data"))


@contextmanager
def writing(setup: Replicated) -> Iterator[list[Acknowledged]]:
    servers, acknowledged, stop = [setup.primary(), *setup.replicas()], [], threading.Event()
    with ThreadPoolExecutor(len(servers)) as pool:
        writers = [pool.submit(keep_writing, server, acknowledged, stop) for server in servers]
        try:
            await_write(acknowledged, servers[0])
            yield acknowledged
        finally:
            stop.set()
    for writer in writers:
        writer.result()


def await_write(acknowledged: list[Acknowledged], server: Server) -> None:
    since = time.monotonic()
    observe(lambda: any(each.server is server and each.at > since for each in reversed(acknowledged)))


Fault = Callable[[Network, Replicated, list[Acknowledged]], None]


def go_through(fault: Fault, network: Network, setup: Replicated) -> tuple[int, float]:
    """Returns how many acknowledged grants and writes are lost, and the longest time without one."""
    with writing(setup) as acknowledged:
        fault(network, setup, acknowledged)
        await_write(acknowledged, setup.primary())
    keys, times = [each.key for each in acknowledged], sorted(each.at for each in acknowledged)
    lost = len(keys) - setup.primary().redis.exists(*keys)
    return lost, max(later - earlier for earlier, later in itertools.pairwise(times))
