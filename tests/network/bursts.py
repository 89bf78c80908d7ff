"""Many concurrent writers on one client. Each takes a new lock, adds 1 to a new counter, and releases the lock."""

import itertools
import time
from dataclasses import dataclass
from typing import Any

from clients import Client
from nodes import Server
from topologies import PATIENCE, as_map

WRITERS_PER_CLIENT = 100
TAGS = STAYING, MOVING = "{a}", "{d}"  # in a cluster, two slots of the first primary
WAIT_MS = 5000

Outcome = dict[str, Any]  # of the worker's request `burst`


@dataclass
class Tally:
    """What one client was told, compared with what the servers have."""

    acknowledged_writes: int = 0
    lost_grants: int = 0
    lost_writes: int = 0
    repeated_writes: int = 0

    def add(self, outcome: Outcome, highest_token: int, count: int) -> None:
        self.acknowledged_writes += bool(outcome.get("count"))
        self.lost_grants += (outcome.get("token") or 0) > highest_token
        self.lost_writes += (outcome.get("count") or 0) > count
        self.repeated_writes += count > 1


class Bursts:
    def __init__(self, clients: list[Client]) -> None:
        self._outcomes: dict[Client, dict[str, Outcome]] = {client: {} for client in clients}

    def send(self, client: Client) -> list[Outcome]:
        earlier = self._outcomes[client]
        numbers = range(len(earlier), len(earlier) + WRITERS_PER_CLIENT)
        names = [f"{tag}{client.library}:{number}" for number, tag in zip(numbers, itertools.cycle(TAGS))]
        outcomes = client.burst(names, wait=WAIT_MS)
        earlier.update(zip(names, outcomes, strict=True))
        return outcomes

    def send_until_written(self, client: Client) -> None:
        """Until as many writes are acknowledged as a burst has. On a busy machine, some requests time out."""
        end, written = time.monotonic() + 2 * PATIENCE, 0
        while written < WRITERS_PER_CLIENT:
            assert time.monotonic() < end, f"{client} has only {written} writes acknowledged"
            written += sum(bool(outcome.get("count")) for outcome in self.send(client))

    def tally(self, client: Client, servers: dict[str, Server]) -> Tally:
        """`servers` has the present primary of each tag."""
        tally, outcomes = Tally(), self._outcomes[client]
        for tag, server in servers.items():
            names = [name for name in outcomes if name.startswith(tag)]
            pipeline = server.redis.pipeline(transaction=False)
            for name in names:
                pipeline.execute_command("LOCK.INFO", name).get(f"{name}:count")
            replies = pipeline.execute()
            for name, lock, count in zip(names, replies[::2], replies[1::2], strict=True):
                tally.add(outcomes[name], as_map(lock).get("counter", 0), int(count or 0))
        return tally
