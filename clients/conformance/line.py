"""Callers of one process that wait for a lock in a known order, and keep it until the test releases it."""

from scenario import HOUR, await_ended, await_free
from servers import eventually
from tampering import Exchange
from topologies import Topology
from worker import Worker

READER = {"shared": True}


def ttl_of(number: int) -> int:
    """Each caller has a TTL of its own, by which the link knows its requests."""
    return HOUR - 1000 * number


def caller_of(acquire: Exchange) -> int:
    return (HOUR - int(acquire.words[3])) // 1000


def is_invited(acquire: Exchange) -> bool:
    """Whether the request does not join the server's queue."""
    return not {b"KEEP", b"WAIT"} & set(acquire.words)


class Line:
    """Caller 0 is a writer, behind which the others line up without a request. Their numbers begin at 1."""

    def __init__(self, topology: Topology, worker: Worker, name: str) -> None:
        self.topology, self.worker, self.name = topology, worker, name
        self.length = 0
        self.tokens: dict[int, int] = {}
        self._free = topology.occupy(name)
        self.join({})
        topology.await_waiters(name, 1)

    def join(self, mode: dict, count: int = 1) -> list[int]:
        """Adds callers, which have no order among themselves. Returns their numbers."""
        numbers = list(range(self.length, self.length + count))
        self.length += count
        arguments = {"name": self.name, **mode}
        self.worker.start(operations=[[n, "keep", {"number": n, "ttl": ttl_of(n), **arguments}] for n in numbers])
        eventually(self.worker.is_idle)  # no server sees a caller join the line of its process
        return numbers

    def join_in_order(self, mode: dict, count: int) -> list[int]:
        return [number for _ in range(count) for number in self.join(mode)]

    def advance(self) -> None:
        """Gives caller 0 the lock, and waits until the next caller is in the server's queue."""
        self._free()
        self.expect([0])
        self.topology.await_waiters(self.name, 1)

    def expect(self, numbers: list[int]) -> None:
        """These callers get the lock next, and no others."""
        replies = await_ended(self.worker, len(numbers))
        assert {number: reply.get("error") for number, reply in replies.items()} == dict.fromkeys(numbers)
        self.tokens |= {number: reply["result"] for number, reply in replies.items()}

    def release(self, numbers: list[int]) -> None:
        for number in numbers:
            self.worker.release_kept(number=number)

    def finish(self, numbers: list[int]) -> None:
        """The last holders release, and then no lease may be left."""
        self.release(numbers)
        await_free(self.topology, self.name)
