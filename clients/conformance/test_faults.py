"""The scenarios that damage servers. All libraries go through the same fault at once, each with a lock of its own."""

import time
from contextlib import ExitStack, closing

import pytest
from scenario import HOUR, on
from servers import eventually, module
from topologies import Cluster, Quorum, Sentinel, Single, as_map, connect
from worker import Failed, Worker


@pytest.fixture
def topology(request):
    with request.param() as topology:
        yield topology


def one_of_each(topology, libraries):
    """A connected worker for each library, by the name of its lock."""
    with ExitStack() as stack:
        workers = {"{a}" + library: stack.enter_context(closing(Worker(library, topology))) for library in libraries}
        for name, worker in workers.items():
            worker.acquire(name=name + ":connect")
            worker.release()
        yield workers


holders = pytest.fixture(one_of_each, name="holders")
waiters = pytest.fixture(one_of_each, name="waiters")


def hold_and_wait(topology, holders, waiters, ttl=HOUR):
    tokens = {name: holder.acquire(name=name, ttl=ttl) for name, holder in holders.items()}
    for name, waiter in waiters.items():
        waiter.send("acquire", name=name)
        topology.await_waiters(name, 1)
    return tokens


def hand_over(holders, waiters, tokens):
    for name, holder in holders.items():
        assert not holder.lost() and not waiters[name].has_result(), name
        holder.send("release")
    for name, waiter in waiters.items():
        assert waiter.result() > tokens[name]


@on(Sentinel, Cluster)
@pytest.mark.parametrize("old_primary", ["answers", "hangs", "crashes"])
def test_holders_and_waiters_follow_a_failover(topology, holders, waiters, old_primary):
    """Holders and waiters survive a failover, a restart, and a sentinel that hangs."""
    tokens = hold_and_wait(topology, holders, waiters)
    topology.await_replica()
    if old_primary == "hangs":
        topology.primaries[0].pause()
    elif old_primary == "crashes":
        topology.primaries[0].kill()
    topology.fail_over()
    if old_primary == "answers":
        topology.await_holders(holders)  # until then, the old primary would accept their releases
    for name in waiters:
        topology.await_waiters(name, 1)
    hand_over(holders, waiters, tokens)


@on(Sentinel)
def test_a_hung_sentinel_stops_no_lock(topology, holders, waiters):
    """Holders and waiters survive a failover, a restart, and a sentinel that hangs."""
    topology.entries[0].pause()
    hand_over(holders, waiters, hold_and_wait(topology, holders, waiters))


@on(Single)
def test_waits_and_releases_outlast_a_restart(topology, holders, waiters):
    """Holders and waiters survive a failover, a restart, and a sentinel that hangs."""
    tokens = hold_and_wait(topology, holders, waiters)
    topology.ask("SAVE")
    topology.primaries[0].kill()
    for holder in holders.values():
        holder.send("release")
    time.sleep(3)  # the length of the outage
    topology.primaries[0].start()
    for name, waiter in waiters.items():
        assert waiter.result() > tokens[name]


@on(Single, Quorum)
def test_holders_are_told_if_the_servers_hang(topology, holders):
    """If a lease expires, the lock is lost, and the library no longer advances a fence for it."""
    for name, holder in holders.items():
        holder.acquire(name=name, ttl=1500)
    for server in topology.primaries[:2]:
        server.pause()
    for holder in holders.values():
        eventually(holder.lost)


@on(Quorum)
@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_majority_is_enough(topology, holders, waiters, fault):
    """On a quorum a majority is enough, and a holder reacquires its lease on a server that has lost it."""
    tokens = hold_and_wait(topology, holders, waiters)
    getattr(topology.primaries[0], fault)()
    hand_over(holders, waiters, tokens)
    for name, holder in holders.items():
        holder.result()
        holder.send("acquire", name=name, wait=0)
    for holder in holders.values():
        with pytest.raises(Failed, match=r"^LockHeld"):
            holder.result()


@on(Quorum)
def test_a_holder_retakes_a_server_that_lost_its_lease(topology, holders):
    """On a quorum a majority is enough, and a holder reacquires its lease on a server that has lost it."""
    ttl = 6000

    def is_renewed_everywhere(name):
        """A server that was slow at the grant counts only after renewals."""
        return all((as_map(reply).get("held-ms") or 0) > ttl for reply in topology.ask("LOCK.INFO", name))

    for name, holder in holders.items():
        holder.acquire(name=name, ttl=ttl)
    eventually(lambda: all(map(is_renewed_everywhere, holders)))
    emptied = connect(topology.primaries[0])
    emptied.flushall()
    for name, holder in holders.items():
        eventually(lambda name=name: as_map(emptied.execute_command("LOCK.INFO", name)).get("holders"))
        assert not holder.lost()


@on(Single)
def test_a_fence_holds_when_its_server_gets_the_module(topology, holders, waiters, plain):
    """A fence protects data on another Redis, which can load the module at any time."""
    data = connect(plain)
    for name, holder in holders.items():
        holder.acquire(name=name)
        holder.fence(port=plain.port)
    data.module_load(str(module()))
    for name, holder in holders.items():
        holder.write(key=name, value="first")
        topology.take_away(name)
        waiters[name].acquire(name=name)
        waiters[name].fence(port=plain.port)
        waiters[name].write(key=name, value="second")
        with pytest.raises(Failed, match=r"^Fenced"):
            holder.write(key=name, value="late")
        assert data.get(name) == "second"
