"""Several locks that are taken, lost and released together."""

import time

from fakes import FAKES
from scenario import EVERYWHERE, HOUR, STOPPING, at_once, let_go, on, raises
from servers import eventually
from topologies import Quorum, Single
from worker import LARGE


@on(*EVERYWHERE, *FAKES)
def test_several_locks_are_taken_in_one_order_and_all_or_none(topology, me, rival, name):
    """A group acquires all of its locks or none, in the UTF-8 byte order of their names."""
    first, second = name + "\uffee", name + "\U0001f512"  # UTF-16 sorts these the other way
    rival.acquire(name=second)
    with raises("^LockHeld"):
        me.acquire_all(names=[second, first], wait=0, ttl=HOUR)
    eventually(lambda: topology.count(first, "holders") == 0)
    me.send("acquire_all", names=[second, first])
    topology.await_waiters(second, 1)
    assert topology.count(first, "holders")
    rival.release()
    me.result()
    me.release()


@on(*EVERYWHERE, *FAKES)
def test_a_large_group_waits_with_only_its_earlier_locks(topology, workers, name):
    """While a group waits for a lock, it holds only those that come before it."""

    @at_once(workers, name)
    def _(me, name):
        names = [f"{name}{number:02}" for number in range(16)]
        busy = 9

        def holders():
            return [topology.count(member, "holders") > 0 for member in names]

        release = topology.occupy(names[busy])
        with raises("^LockHeld"):
            me.acquire_all(names=names, wait=1000, ttl=HOUR, hold_at_least=HOUR)
        eventually(lambda: holders() == [member == names[busy] for member in names])
        eventually(lambda: topology.count(names[busy], "waiters") == 0)
        me.send("acquire_all", names=names, ttl=HOUR)
        topology.await_waiters(names[busy], 1)
        assert holders() == [number <= busy for number in range(len(names))]
        release()
        me.result()
        assert all(holders())
        me.release()
        eventually(lambda: not any(holders()))


@on(Single)
def test_a_group_that_does_not_wait_stops_at_the_held_lock(topology, workers, name):
    """A non-blocking group never asks for a lock after a held one, so one of two overlapping groups succeeds."""

    @at_once(workers, name)
    def _(me, name):
        names = [f"{name}{number}" for number in range(3)]
        topology.occupy(names[1])
        with raises("^LockHeld"):
            me.acquire_all(names=names, wait=0)
        assert topology.ask("EXISTS", names[2]) == [0]


@on(Single, Quorum, *FAKES)
def test_a_group_starts_again_if_it_loses_a_member_while_it_waits(topology, workers, name):
    """A group that loses a lock while it waits releases the others and starts again, with the same deadline."""

    @at_once(workers, name)
    def _(me, name):
        broken, kept, busy = names = [name + "1", name + "2", name + "3"]
        release = topology.occupy(busy)
        me.send("acquire_all", names=names, ttl=HOUR)
        topology.await_waiters(busy, 1)
        eventually(lambda: topology.count(kept, "holders") == len(topology.primaries))
        tokens = topology.count(kept, "token")
        topology.take_away(broken)
        eventually(lambda: topology.count(kept, "token") > tokens)
        eventually(lambda: topology.count(broken, "holders"))
        release()
        me.result()
        assert not me.lost()
        me.release()


@on(Single, Quorum, *FAKES)
def test_a_lost_group_keeps_its_other_locks(topology, workers, name):
    """If a group loses a lock, its other locks are not released until the holder releases the group."""

    @at_once(workers, name)
    def _(me, name):
        broken, kept = names = [name + "1", name + "2"]
        me.acquire_all(names=names, ttl=HOUR)
        eventually(lambda: topology.count(kept, "holders") == len(topology.primaries))
        topology.take_away(broken)
        eventually(me.lost)
        time.sleep(STOPPING)
        assert topology.count(kept, "holders") == len(topology.primaries)
        let_go(me)
        eventually(lambda: topology.count(kept, "holders") == 0)


@on(Single, *FAKES)
def test_max_hold_releases_a_whole_group(topology, workers, name):
    """After `max_hold`, a lock is lost and released. `hold_at_least` still applies."""

    @at_once(workers, name)
    def _(me, name):
        names = [f"{name}{number}" for number in range(3)]
        me.acquire_all(names=names, ttl=HOUR, max_hold=300)
        eventually(lambda: not any(topology.count(member, "holders") for member in names))
        assert me.lost()


@on(Single, *FAKES)
def test_a_group_that_starts_again_keeps_its_deadline(topology, workers, name):
    """A group that loses a lock while it waits releases the others and starts again, with the same deadline."""

    @at_once(workers, name)
    def _(me, name):
        broken, busy = names = [name + "1", name + "2"]
        release = topology.occupy(busy)
        started = time.monotonic()
        me.send("acquire_all", names=names, ttl=HOUR, wait=2500)
        eventually(lambda: topology.take_away(broken) or me.has_result(within=0.2))
        # Go's context can end during the first round trip of a new start, before the server has refused anything.
        with raises("^LockHeld|^NoQuorum: .* has not answered" if me.library == "go" else "^LockHeld"):
            me.result()
        assert time.monotonic() - started > 2.45
        eventually(lambda: topology.count(broken, "holders") == 0)
        release()


@on(Single, Quorum, *FAKES, only=LARGE)
def test_a_group_is_whole_at_its_grant_without_renewal(topology, workers, name):
    """When a group is granted, all its locks are held, even with renewal off. `hold_at_least` counts from then."""
    ttl = 3000

    @at_once(workers, name)
    def _(me, name):
        first, busy = names = [name + "1", name + "2"]
        release = topology.occupy(busy)
        me.send("acquire_all", names=names, ttl=ttl, renew=False)
        topology.await_waiters(busy, 1)
        time.sleep(1.1 * ttl / 1000)
        release()
        me.result()
        assert topology.count(first, "holders") and not me.lost()
        eventually(me.lost)


@on(Single, *FAKES)
def test_a_minimum_time_counts_from_the_grant_of_the_group(topology, workers, name):
    """When a group is granted, all its locks are held, even with renewal off. `hold_at_least` counts from then."""
    waited = 2000

    @at_once(workers, name)
    def _(me, name):
        first, busy = names = [name + "1", name + "2"]
        release = topology.occupy(busy)
        me.send("acquire_all", names=names, hold_at_least=HOUR)
        topology.await_waiters(busy, 1)
        time.sleep(waited / 1000)
        before_grant = time.monotonic()
        release()
        me.result()
        me.release()
        for member in (first, busy):
            eventually(lambda member=member: topology.count(member, "ttl-ms") > HOUR / 2)
            left = topology.count(member, "ttl-ms")
            assert left + 1000 * (time.monotonic() - before_grant) > HOUR - waited / 2
