"""The manual's steps for a quorum: "Before you stop a server" and "Change the servers" in docs/quorum.md.

Clients are cut off from servers, so that their majorities overlap as little as possible. The clocks differ by 10 s.
Waits for leases take real time. Waits for the margins of tokens only advance the servers' wall clocks.
"""

import os
import re
import subprocess
import time
from contextlib import ExitStack, closing

import pytest
from scenario import HOUR, raises
from servers import ROOT, SHORT_TTL, Proxy, Server, eventually, free_port
from topologies import HOST, Quorum, connect
from wall_clocks import WallClocks
from worker import TARGET, Failed

from lockfence.protocol.order import rank

LIBRARIES = ("rust", "threads", "ioredis")
QUARANTINE = f"lockfence.quarantine-ms {1000 * SHORT_TTL}"
FSYNC = ("appendonly yes", "appendfsync always")
CUT_OFF = None  # in a list, a server that these clients cannot reach

# In seconds.
SKEW = 10
BETWEEN_CHANGES = 30
TOKENS_AHEAD = 30  # after a start


class Clients:
    """A worker of each library with the same list of servers. Each worker has its own lock."""

    def __init__(self, workers):
        self.workers = workers

    def acquire(self, locks, ttl=SHORT_TTL):
        self.locks = locks
        self.tokens = [worker.acquire(name=lock, ttl=1000 * ttl) for worker, lock in self.each(locks)]

    def release(self):
        """Fails if a lock was lost."""
        for worker in self.workers:
            worker.release()

    def each(self, *lists):
        return zip(self.workers, *lists, strict=True)

    def assert_refused(self, locks):
        for worker, lock in self.each(locks):
            with raises("^(LockHeld|NoQuorum)"):
                worker.acquire(name=lock, wait=0)

    def assert_no_lower_token(self, locks, tokens):
        """One try. It may fail, because the other servers refuse the tokens of one that has just started."""
        for worker, lock, earlier in self.each(locks, tokens):
            try:
                assert worker.acquire(name=lock, wait=0) > earlier, "a token fell"
                worker.release()
            except Failed as error:
                assert str(error).startswith(("LockHeld", "NoQuorum"))

    def take_over(self, holders):
        self.acquire(holders.locks)
        assert all(worker.lost() for worker in holders.workers), "a lock has two holders"
        self.assert_tokens_above(holders.tokens)

    def assert_tokens_above(self, tokens):
        assert all(own > earlier for own, earlier in zip(self.tokens, tokens, strict=True)), "a token fell"


def locks_named(name):
    return [f"{name} {number}" for number in range(len(LIBRARIES))]


@pytest.fixture
def clients(launch):
    """Each call rotates the libraries, so that different ones contend for a lock."""
    libraries = list(LIBRARIES)

    def clients(*servers):
        libraries.append(libraries.pop(0))
        ports = [str(free_port() if server is CUT_OFF else server.port) for server in servers]
        workers = [launch(library, Quorum, servers=ports) for library in libraries]
        for worker in workers:
            worker.ended()  # waits for its start, which must not prolong a step's wait
        return Clients(workers)

    return clients


@pytest.fixture
def clocks(tmp_path):
    return WallClocks(tmp_path)


@pytest.fixture
def server(clocks):
    with ExitStack() as stack:

        def server(*lines, ahead=0, is_running=True):
            started = stack.enter_context(closing(Server(*lines, environment=clocks.environment(ahead))))
            if not is_running:
                started.kill()
            return started

        yield server


def take_the_check(servers, clocks, steps=5):
    """Runs each command of the page until it prints what its step asks for."""
    section = (ROOT / "docs/quorum.md").read_text().split("## Before you stop a server")[1].split("\n## ")[0]
    export, doctor, uptimes, quarantines, listing, sleep = re.findall(r"```sh\n *(.*?)\n", section)
    environment = os.environ | clocks.environment(0)
    environment["PATH"] = f"{TARGET}/debug:{environment['PATH']}"
    for name, server in zip("abc", servers, strict=True):
        export = export.replace(f"//{name}:6379", f"//{HOST}:{server.port}")

    def run(command):
        command = command.replace("a b c", " ".join(str(server.port) for server in servers)).replace(" -h ", " -p ")
        script = f"{export}\n{command}"
        return subprocess.run(["bash", "-c", script], env=environment, capture_output=True, text=True).stdout

    def numbers(command):
        found = [int(line.split(":")[1]) for line in run(command).split()]
        assert len(found) == len(servers)
        return found

    assert "3 servers, no findings" in (report := run(doctor)), report
    clocks.advance(max(0, BETWEEN_CHANGES - min(numbers(uptimes))))
    eventually(lambda: min(numbers(uptimes)) >= BETWEEN_CHANGES)
    if steps > 2:
        eventually(lambda: max(numbers(quarantines)) == 0 or time.sleep(0.2))
        eventually(lambda: run(listing).count("3/3") == len(LIBRARIES) or time.sleep(0.5))
        run(sleep.replace("30", str(SHORT_TTL)))


def queue_server(lock, servers):
    return min(servers, key=lambda server: rank(lock.encode(), f"{HOST}:{server.port}/0"))


def await_end_of_quarantine(server):
    with connect(server) as client:
        eventually(lambda: client.info("lockfence")["lockfence_quarantine_left_ms"] == 0)


def test_a_server_has_lost_its_disk(clocks, server, clients, request):
    a, b, c = server(ahead=SKEW), server(), server(ahead=SKEW)
    clocks.advance(TOKENS_AHEAD)
    route, nowhere = Proxy(c), server(is_running=False)
    request.addfinalizer(route.close)
    holders, rivals = clients(a, CUT_OFF, route), clients(CUT_OFF, b, c)
    for way in ("down", "quarantine"):
        route.server = c
        holders.acquire(locks_named(way))
        route.server = nowhere  # so the holders do not learn that their leases are gone
        c.kill()
        if way == "down":
            time.sleep(SHORT_TTL)
        else:
            c.options = (QUARANTINE,)
        c.start()
        clocks.advance(BETWEEN_CHANGES)
        rivals.take_over(holders)
        rivals.release()


def test_two_servers_are_replaced(clocks, server, clients):
    a, b, c = server(ahead=SKEW), server(), server(ahead=SKEW)
    d, e = server(is_running=False), server(is_running=False)
    clocks.advance(TOKENS_AHEAD)
    first, second, third = clients(a, CUT_OFF, c), clients(d, b, CUT_OFF), clients(a, e, CUT_OFF)
    not_cut_off = clients(a, b, c)

    def replace(old, new, holders, rivals):
        old.kill()
        time.sleep(SHORT_TTL)
        new.start()
        rivals.assert_no_lower_token(holders.locks, holders.tokens)
        clocks.advance(BETWEEN_CHANGES)
        rivals.take_over(holders)

    not_cut_off.acquire(locks_named("kept"))
    first.acquire(locks_named("lost"))
    replace(c, d, first, second)
    second.assert_refused(not_cut_off.locks)
    not_cut_off.release()
    replace(b, e, second, third)


def test_three_servers_become_five(clocks, server, clients):
    a, b, c = server(ahead=SKEW), server(ahead=SKEW), server()
    d, e = server(is_running=False), server(is_running=False)
    clocks.advance(TOKENS_AHEAD)
    three, four, five = clients(a, b, CUT_OFF), clients(CUT_OFF, b, c, d), clients(e, d, c, CUT_OFF, CUT_OFF)
    # No client with four servers takes these locks, so the last majority has never seen their tokens.
    three.acquire(idle := locks_named("idle"))
    idle_tokens = three.tokens
    three.release()

    def add(new, holders, rivals):
        new.start()
        if rivals is five:
            five.assert_no_lower_token(idle, idle_tokens)
        clocks.advance(BETWEEN_CHANGES)
        rivals.assert_refused(holders.locks)
        holders.release()
        rivals.acquire(holders.locks, ttl=HOUR // 1000)
        rivals.assert_tokens_above(holders.tokens)

    three.acquire(locks_named("busy"), ttl=HOUR // 1000)
    add(d, three, four)
    add(e, four, five)
    five.acquire(idle)
    five.assert_tokens_above(idle_tokens)


def hold_with_waiters(servers, clients):
    """Long holders of locks whose queue is at the first server, and clients that will wait for them."""
    holders, waiters = clients(*servers), clients(*servers)
    queued_there = [lock for lock in map(str, range(1000)) if queue_server(lock, servers) is servers[0]]
    holders.acquire(queued_there[: len(LIBRARIES)])
    return holders, waiters


def begin_to_wait(waiters, holders):
    for worker, lock in waiters.each(holders.locks):
        worker.send("acquire", name=lock, ttl=1000 * SHORT_TTL)


def assert_held_to_the_end(holders, waiters):
    time.sleep(SHORT_TTL)
    assert not any(worker.has_result() for worker in waiters.workers), "a waiter has got a holder's lock"
    holders.release()
    waiters.tokens = [worker.result() for worker in waiters.workers]
    waiters.assert_tokens_above(holders.tokens)


def test_servers_with_a_quarantine_restart(clocks, server, clients):
    a, b, _ = servers = [server(QUARANTINE), server(QUARANTINE), server(*FSYNC)]
    clocks.advance(TOKENS_AHEAD)
    await_end_of_quarantine(b)
    holders, waiters = hold_with_waiters(servers, clients)

    a.kill()
    a.start()
    await_end_of_quarantine(a)
    # At the worst moment: a waiter gets the lease on that server before the holder, and keeps it for one TTL.
    begin_to_wait(waiters, holders)
    take_the_check(servers, clocks)
    b.kill()
    b.start()
    assert_held_to_the_end(holders, waiters)


def test_servers_with_fsync_restart_after_the_first_two_steps(clocks, server, clients):
    a, b, _ = servers = [server(*FSYNC) for _ in range(3)]
    clocks.advance(TOKENS_AHEAD)
    a.kill()  # so this server lacks the leases
    holders, waiters = hold_with_waiters(servers, clients)
    begin_to_wait(waiters, holders)
    a.start()
    for restarted in (b, a):
        take_the_check(servers, clocks, steps=2)
        time.sleep(SHORT_TTL / 2)  # for a renewal: the AOF's leases end by the wall clock, which the check has advanced
        restarted.kill()
        restarted.start()
    assert_held_to_the_end(holders, waiters)
