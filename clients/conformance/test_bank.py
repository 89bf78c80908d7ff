"""Workers in all languages move money while they are frozen, killed, and have their locks broken.

A thread of the test leads each worker through its transfers, so that a fault can fall between the read and the write.
"""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import psycopg
import pytest
from length import IS_FULL
from servers import eventually
from topologies import Single, connect
from worker import LIBRARIES, WITH_SQL, Exited, Failed, Worker

import lockfence.sql

TRANSFERS = 10_000 if IS_FULL else 2000
ACCOUNTS = [f"account:{number}" for number in range(8)]
BALANCE = 1000
TOTAL = BALANCE * len(ACCOUNTS)
TTL = 500
FAULTS = ["freeze", "break", "kill"]
TRANSFERS_PER_FAULT = TRANSFERS // 25


class RedisBank:
    """The accounts are beside their locks."""

    libraries = tuple(LIBRARIES)
    rejections = ("Fenced", "LockLost")

    def __init__(self, server, fenced):
        self.server, self.fenced, self.redis = server, fenced, connect(server)
        self.redis.mset(dict.fromkeys(ACCOUNTS, BALANCE))

    def balances(self, accounts):
        return [int(balance) for balance in self.redis.mget(accounts)]

    def read(self, worker, accounts):
        return self.balances(accounts)

    def write(self, worker, balances):
        if self.fenced:
            worker.transaction(commands=[["SET", account, str(balance)] for account, balance in balances.items()])
        else:
            self.redis.mset(balances)


class PlainRedisBank(RedisBank):
    def read(self, worker, accounts):
        if self.fenced:
            worker.fence(port=self.server.port)
        return self.balances(accounts)


class PostgresBank:
    libraries = WITH_SQL
    rejections = ("Fenced", "LockLost", "SessionEnded")

    def __init__(self, url, fenced):
        self.url, self.fenced = url, fenced
        self.sql = psycopg.connect(url, autocommit=True)
        lockfence.sql.create_table(self.sql)
        # Without it, a frozen holder keeps the fence's row locked. Without the fence it would hide late writes.
        self.sql.execute(f"ALTER ROLE ALL SET idle_in_transaction_session_timeout = {2 * TTL if fenced else 0}")
        self.sql.execute("CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INT)")
        self.sql.execute("INSERT INTO accounts SELECT unnest(%s::text[]), %s", [ACCOUNTS, BALANCE])

    def balances(self, accounts):
        rows = dict(self.sql.execute("SELECT name, balance FROM accounts").fetchall())
        return [rows[account] for account in accounts]

    def read(self, worker, accounts):
        worker.begin(url=self.url, fenced=self.fenced)
        return self.balances(accounts)

    def write(self, worker, balances):
        worker.commit(balances=sorted(balances.items()))


class Run:
    def __init__(self, topology, bank):
        self.topology, self.bank = topology, bank
        self.counts, self.counting = Counter(), threading.Lock()
        self.done = threading.Event()

    def count(self, event):
        with self.counting:
            self.counts[event] += 1
            return self.counts[event]

    def lead(self, library):
        chance = random.Random(library)
        try:
            while not self.done.is_set():
                with closing(Worker(library, self.topology)) as worker, suppress(Exited):
                    while not self.done.is_set():
                        self.transfer(worker, chance.sample(ACCOUNTS, 2), chance.randint(1, 100))
                assert worker.process.returncode == -9, f"{library} crashed"
        finally:
            self.done.set()

    def transfer(self, worker, accounts, amount):
        try:
            worker.acquire_all(names=["lock:" + account for account in accounts], ttl=TTL)
            source, target = self.bank.read(worker, accounts)
            self.maybe_fault(worker, accounts, source + target)
            self.bank.write(worker, dict(zip(accounts, [source - amount, target + amount], strict=True)))
            self.count(worker.library)
            if self.count("transfers") >= TRANSFERS and self.has_each_library_met_each_fault():
                self.done.set()
        except Failed as error:
            # A stall of the server can outlast the short lease.
            assert str(error).startswith((*self.bank.rejections, "NoQuorum")), error
            self.count("rejected")
        if sum(self.bank.balances(ACCOUNTS)) != TOTAL:
            self.count("wrong total")
            self.done.set()
        with suppress(Failed):
            worker.release()

    def has_each_library_met_each_fault(self):
        return self.counts["faults"] >= len(self.bank.libraries) * len(FAULTS)

    def maybe_fault(self, worker, accounts, read):
        """The libraries take turns. The victim goes on once another worker has changed what it has read."""
        number = self.counts["faults"]
        is_due = self.counts["transfers"] >= (number + 1) * TRANSFERS_PER_FAULT
        is_victim = worker.library == self.bank.libraries[number % len(self.bank.libraries)]
        if not (is_due and is_victim):
            return
        fault = FAULTS[number % len(FAULTS)]
        if fault == "freeze":
            worker.freeze()
        elif fault == "kill":
            worker.process.kill()
        else:
            for account in accounts:
                self.topology.take_away("lock:" + account)
        eventually(lambda: self.done.is_set() or sum(self.bank.balances(accounts)) != read)
        worker.thaw()
        self.count(fault)
        self.count("faults")


@pytest.fixture(params=["module", "plain", "postgres"])
def run_bank(request):
    def run(fenced):
        with Single() as topology:
            if request.param == "module":
                bank = RedisBank(topology.primaries[0], fenced)
            elif request.param == "plain":
                bank = PlainRedisBank(request.getfixturevalue("plain"), fenced)
            else:
                bank = PostgresBank(request.getfixturevalue("postgres"), fenced)
            run = Run(topology, bank)
            with ThreadPoolExecutor(len(bank.libraries)) as threads:
                list(threads.map(run.lead, bank.libraries))
            print(dict(run.counts))
            return run

    return run


def test_the_total_never_changes(run_bank):
    run = run_bank(fenced=True)
    assert not run.counts["wrong total"]
    assert run.counts["transfers"] >= TRANSFERS
    assert all(run.counts[event] for event in ["rejected", *FAULTS, *run.bank.libraries]), run.counts


def test_without_the_fence_it_does(run_bank):
    assert run_bank(fenced=False).counts["wrong total"]
