"""What goes on during maintenance: a bank, leaders, and a probe that notices each pause of the locks."""

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress

import redis
from clients import PROGRAM, Client, one_of_each
from fleet import Fleet, Unit
from setups import observe
from worker import Failed

LIBRARIES = ["threads", "ioredis", "go", PROGRAM]  # their workers take a password
ACCOUNTS = [f"{{a}}account:{number}" for number in range(4)]
LEDGER = "{a}ledger"
BALANCE = 1000
PACE = 0.2  # seconds between two transfers of a teller
PROBE_PACE = 0.1


def longest_gap(moments: list[float], since: float) -> float:
    times = [since, *sorted(moment for moment in moments if moment > since), time.monotonic()]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


class Business:
    def __init__(self, fleet: Fleet, libraries: list[str], ttl: int) -> None:
        self._fleet, self._ttl_ms = fleet, 1000 * ttl
        host = fleet.network.add_host()
        fleet.primary().redis.mset(dict.fromkeys(ACCOUNTS, BALANCE))
        self._tellers = one_of_each([library for library in libraries if library != PROGRAM], host, fleet)
        leaders = one_of_each(libraries, host, fleet)
        self._terms = {leader: leader.acquire(leader.lock, ttl=self._ttl_ms) for leader in leaders}
        self.grants: list[float] = []  # the times at which the probe got its lock
        self.transfers: dict[Client, list[float]] = {teller: [] for teller in self._tellers}
        self._acknowledged: list[str] = []
        self._stop = threading.Event()
        self._threads = ThreadPoolExecutor(max_workers=32)
        self._runs: list[Future[None]] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        for teller in self._tellers:
            self._start(self._keep_transferring, teller)
        for server in self._fleet.servers:
            self.probe(server)
        try:
            yield
        finally:
            self._stop.set()
            self._threads.shutdown()
        self._raise_errors()

    def probe(self, server: Unit) -> None:
        """Each server has a thread, because a paused one does not answer."""
        self._start(self._keep_probing, server)

    def await_transfers(self) -> None:
        since = time.monotonic()
        observe(
            lambda: self._raise_errors() or all(times and times[-1] > since for times in self.transfers.values()),
        )

    def check_leaders(self) -> None:
        for leader, token in self._terms.items():
            assert not leader.lost(), leader
            lock = observe(lambda leader=leader: self._fleet.primary().ask("LOCK.INFO", leader.lock))
            assert lock[lock.index("token") + 1] == token, leader

    def lost_transfers(self) -> set[str]:
        return set(self._acknowledged) - set(self._fleet.primary().redis.lrange(LEDGER, 0, -1))

    def check_books(self) -> None:
        """Each acknowledged transfer is in the ledger once, and the ledger explains the balances."""
        primary = self._fleet.primary().redis
        ledger = primary.lrange(LEDGER, 0, -1)
        assert len(set(ledger)) == len(ledger)
        assert not self.lost_transfers()
        expected = Counter(dict.fromkeys(ACCOUNTS, BALANCE))
        for entry in ledger:
            _, source, target, amount = entry.split()
            expected.update({source: -int(amount), target: int(amount)})
        balances = dict(zip(ACCOUNTS, map(int, primary.mget(ACCOUNTS)), strict=True))
        assert sum(balances.values()) == BALANCE * len(ACCOUNTS)
        assert balances == dict(expected)

    def _start(self, run: Callable[..., None], subject: Client | Unit) -> None:
        self._runs.append(self._threads.submit(run, subject))

    def _raise_errors(self) -> None:
        for run in self._runs:
            if run.done():
                run.result()

    def _keep_probing(self, server: Unit) -> None:
        while not self._stop.wait(PROBE_PACE):
            with suppress(redis.RedisError):
                if server.is_up and server.ask("LOCK.ACQUIRE", "{a}probe", "test/1", self._ttl_ms):
                    self.grants.append(time.monotonic())

    def _keep_transferring(self, teller: Client) -> None:
        chance, numbers = random.Random(teller.library), itertools.count()
        while not self._stop.wait(PACE):
            with suppress(Failed):
                teller.acquire("{a}bank", ttl=self._ttl_ms, wait=5000)
                try:
                    name = f"{teller.library}-{next(numbers)}"
                    self._transfer(teller, name, *chance.sample(ACCOUNTS, 2), chance.randint(1, 100))
                finally:
                    teller.release()

    def _transfer(self, teller: Client, name: str, source: str, target: str, amount: int) -> None:
        debited, credited = map(int, teller.transaction(["GET", source], ["GET", target]))
        entry = f"{name} {source} {target} {amount}"
        teller.transaction(
            ["SET", source, str(debited - amount)], ["SET", target, str(credited + amount)], ["RPUSH", LEDGER, entry]
        )
        self._acknowledged.append(entry)
        self.transfers[teller].append(time.monotonic())
