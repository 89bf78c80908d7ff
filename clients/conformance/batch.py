"""Thirty concurrent operations of one worker. Each appends its number to one list, through a lock or a fence."""

import itertools
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal

from link import Direction
from linked import Linked
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot
from scenario import HOUR
from servers import eventually
from worker import DEFER_WRITES, NODE, Worker

Work = Literal["writes", "transactions", "fence", "group", "grants", "waiters"]
Operation = tuple[int, str, dict[str, Any]]  # its number, request and arguments
Outcome = dict[str, Any]  # by aspect, such as "results"

SIZE = 30
NUMBERS = range(SIZE)
KEEP_ORDER = (*NODE, "asyncio")  # of concurrent writes. Those of the others are in threads, which have no order
# Java reports a MOVED that it could not follow in time, and a primary a replica that lags by a second.
OUT_OF_TIME = re.compile(r"Timeout|timeout|timed out|in time|no answer|NoQuorum: MOVED|has left or lags")


def _unused_tags() -> Iterator[str]:
    """Each has a slot of its own, at the primary that also has `{a}`."""
    slots = set(range(REDIS_CLUSTER_HASH_SLOTS // 2, REDIS_CLUSTER_HASH_SLOTS))
    for number in itertools.count():
        tag = f"{{batch{number}}}"
        if (slot := key_slot(tag.encode())) in slots:
            slots.remove(slot)
            yield tag


TAGS = _unused_tags()


class Batch:
    """`grants` take a lock each, and `waiters` take the same lock. For other work, the worker holds that lock."""

    def __init__(self, topology: Linked, worker: Worker, work: Work) -> None:
        self.topology, self.link, self.worker, self.work = topology, topology.link, worker, work
        self.primary = topology.clients[topology.primaries[0]]
        tag = next(TAGS)
        self.lock, self.key = f"lock:{tag}", f"data:{tag}"
        self.takes_locks = work in ("grants", "waiters")
        self.first_word = "LOCK.ACQUIRE" if self.takes_locks else "RPUSH"
        self.replies: dict[int, dict[str, Any]] = {}  # in the order in which their operations ended
        self.timeouts: list[str] = []  # the errors that show that a time limit has run out

    def prepare(self) -> None:
        """A first run opens connections, loads the script, and lets the library learn whether it may defer."""
        if self.work == "group":
            self.worker.acquire_all(names=[self.lock, f"first:{self.lock}"], ttl=HOUR)
        else:
            self.worker.acquire(name=self.lock, ttl=HOUR)
        if self.work == "fence":
            self.worker.fence()
        if self.takes_locks:
            self.worker.release()
        self.start(NUMBERS[:1])
        self.await_end(NUMBERS[:1])
        self.forget()
        self.warm_up()

    def warm_up(self) -> None:
        with self.link.stopping("replies", self.first_word):
            self.start()
        self.await_end()
        self.forget()

    def forget(self) -> None:
        self.replies.clear()
        self.primary.delete(self.key)

    def operation(self, number: int, **options: int) -> Operation:
        words = ["RPUSH", self.key, str(number)]
        if self.takes_locks:
            name = self.lock if self.work == "waiters" else f"{self.lock}:{number}"
            return number, "turn", {"name": name, "words": words, "ttl": HOUR, **options}
        if self.work in ("transactions", "group"):
            return number, "transaction", {"commands": [words]}
        return number, "call", {"words": words}

    def start(self, numbers: range = NUMBERS) -> None:
        self.worker.start(operations=[self.operation(number) for number in numbers])

    @property
    def sent_at_once(self) -> int:
        """How many requests leave before any reply, at least. Others may wait for a pool, a turn or an answer."""
        library = self.worker.library
        if library in DEFER_WRITES and self.topology.waits_for_replicas:
            return SIZE
        return SIZE if library in (*NODE, "threads") and not self.takes_locks else 1

    @contextmanager
    def kept_open(self, direction: Direction) -> Iterator[None]:
        """Starts the operations. Their requests, or only their replies, wait in the link until the block ends."""
        with self.link.stopping(direction, self.first_word):
            self.start()
            eventually(lambda: self.link.count(self.first_word) >= self.sent_at_once)
            yield

    def await_end(self, numbers: range | list[int] = NUMBERS) -> None:
        def have_ended() -> bool:
            self.replies.update((reply["number"], reply) for reply in self.worker.ended())
            return self.replies.keys() >= set(numbers)

        eventually(have_ended)
        self.timeouts += filter(OUT_OF_TIME.search, (reply.get("error", "") for reply in self.replies.values()))

    def outcome(self) -> Outcome:
        """Waits for the operations. The outcome has only what does not depend on how threads are scheduled."""
        self.await_end()
        data = self.primary.lrange(self.key, 0, -1)
        outcome = {"results": [_result_of(self.replies[number], data) for number in NUMBERS], "data": sorted(data)}
        if self.work == "waiters":
            outcome["order"] = data
        elif self.work != "grants" and self.worker.library in KEEP_ORDER:
            done = [number for number, reply in self.replies.items() if number in NUMBERS and "error" not in reply]
            outcome["order"] = {"at the server": data, "at the caller": done}
        return outcome


def _result_of(reply: dict[str, Any], data: list[str]) -> str:
    if error := reply.get("error"):
        print(reply)  # pytest shows it if the test fails
        name = error.partition(":")[0]
        if name in ("Fenced", "LockLost"):  # which one depends on when the library notices the loss
            return "rejected"
        return "in doubt" if "may or may not" in error else name
    [length] = reply["result"] if isinstance(reply["result"], list) else [reply["result"]]
    return "done" if data[length - 1 : length] == [str(reply["number"])] else "the reply of another operation"
