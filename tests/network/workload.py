"""One client of each library, each on its own host. They take turns with one lock, and record what they do."""

import itertools
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace

from clients import Client
from history import Failover, History, Operation
from hosts import Host, Network
from setups import Setup, observe
from topologies import PATIENCE
from worker import Failed

LOCK, LOG, REGISTER = "{a}lock", "{a}log", "{a}register"
TTL = 3
WAITS = [{}, {}, {}, {"wait": 0}, {"wait": 1000}]
PACE = 0.15  # seconds of work in a turn, and of rest after it


@dataclass
class Trap:
    """Stops a client in the middle of its turn."""

    insists: bool  # whether the client then repeats its write until that is accepted or rejected
    caught: threading.Event = field(default_factory=threading.Event)
    opened: threading.Event = field(default_factory=threading.Event)


class Workload:
    def __init__(self, network: Network, locks: Setup, data: Setup, libraries: list[str], seed: int) -> None:
        self.network, self.locks, self.data, self.libraries, self.seed = network, locks, data, libraries, seed
        self.failovers: list[Failover] = []
        self._clients = {library: Client.connected(library, network.add_host(), locks) for library in libraries}
        self._traps: dict[str, Trap] = {}
        self._trapped: set[str] = set()  # from the trap until the library's next turn
        self._operations: dict[int, Operation] = {}
        self._granted: dict[int, float] = {}  # by token
        self._ids = itertools.count(1)
        self._stop = threading.Event()

    def hosts(self) -> list[Host]:
        return [client.host for client in self._clients.values()]

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = ThreadPoolExecutor(len(self.libraries))
        self._runs = [threads.submit(self._take_turns, library) for library in self.libraries]
        threads.shutdown(wait=False)
        try:
            yield
        finally:
            self._stop.set()
        for run in self._runs:
            run.result()

    def catch_holder(self, library: str, insists: bool = False) -> tuple[Client, threading.Event]:
        """Returns the client when it has the lock, and is about to write. It goes on when the event is set."""
        self._traps[library] = trap = Trap(insists)
        observe(lambda: self._raise_errors() or trap.caught.is_set())
        return self._clients[library], trap.opened

    def await_trapped_client(self) -> None:
        """Waits until the client that was caught has ended its turn, and has a successor if it crashed."""
        observe(lambda: self._raise_errors() or not self._trapped)

    def await_turn(self, since: float, library: str | None = None) -> float:
        """Returns the seconds until a lock that was granted after `since` has led to a write that the primary has."""

        def has_happened() -> bool:
            self._raise_errors()
            latest = (self._operations[int(entry)] for entry in self.data.primary().redis.lrange(LOG, -20, -1))
            return any(self._granted[op.token] > since and library in (None, op.library) for op in latest)

        observe(has_happened)
        return time.monotonic() - since

    def history(self) -> History:
        log, register = self.data.primary().redis.pipeline().lrange(LOG, 0, -1).get(REGISTER).execute()
        return History(list(self._operations.values()), [*map(int, log)], int(register))

    def write(self, client: Client, value: int) -> None:
        client.write(REGISTER, value)

    def _raise_errors(self) -> None:
        for run in self._runs:
            if run.done():
                run.result()

    def _take_turns(self, library: str) -> None:
        choices = random.Random(f"{self.seed} {library}")
        while not self._stop.wait(PACE):
            if not self._clients[library].is_running():
                self._clients[library] = Client.connected(library, self.network.add_host(), self.locks)
            self._trapped.discard(library)
            with suppress(Failed):
                self._take_turn(self._clients[library], choices.choice(WAITS))

    def _take_turn(self, client: Client, wait: dict[str, int]) -> None:
        with self._recording(Operation(0, client.library, "acquire", 0, asked_for_lock=time.monotonic())) as grant:
            grant.token = client.acquire(LOCK, ttl=1000 * TTL, **wait)
        self._granted[grant.token] = grant.end
        try:
            self._work(client, grant)
        finally:
            if client.is_running():
                client.release()

    def _work(self, client: Client, grant: Operation) -> None:
        if self.data is self.locks:
            self._add(replace(grant, kind="advance"))  # the lock is its own fence
        else:
            with self._recording(replace(grant, kind="advance")):
                client.fence(self.data)
        self._append(client, grant)
        time.sleep(PACE)

        if trap := self._traps.pop(client.library, None):
            self._trapped.add(client.library)
            trap.caught.set()
            trap.opened.wait(PATIENCE)
            if not client.is_running():
                return
        with self._recording(replace(grant, kind="hold")) as claim:
            # A process that was stalled may answer once before its timers run.
            client.lost()
            claim.error = "LockLost" if client.lost() else None

        # The client writes even after a loss, like a holder that stalls right after its check.
        if trap and trap.insists:
            observe(lambda: self._try_to_write(client, grant))
        else:
            self._record_write(client, replace(grant, kind="write"))
        self._append(client, grant)

    def _try_to_write(self, client: Client, grant: Operation) -> bool:
        """Returns false if the outcome is unknown, and raises a rejection."""
        write = replace(grant, kind="write")
        try:
            self._record_write(client, write)
        except Failed:
            if write.is_rejected():
                raise
            return False
        return True

    def _record_write(self, client: Client, write: Operation) -> None:
        with self._recording(write):
            write.value = write.id
            self.write(client, write.id)

    def _append(self, client: Client, grant: Operation) -> None:
        with self._recording(replace(grant, kind="append")) as op:
            op.value, op.length = client.transaction(["INCRBY", REGISTER, "0"], ["RPUSH", LOG, str(op.id)])

    def _add(self, operation: Operation) -> None:
        operation.id = next(self._ids)
        self._operations[operation.id] = operation

    @contextmanager
    def _recording(self, operation: Operation) -> Iterator[Operation]:
        self._add(operation)
        operation.call = time.monotonic()
        try:
            yield operation
        except Failed as error:
            operation.error = str(error)
            raise
        finally:
            operation.end = time.monotonic()
