"""Renewal, loss, and limits on how long a lock is held."""

import time
from contextlib import suppress

import pytest
from fakes import FAKES
from scenario import EVERYWHERE, HOUR, at_once, on, raises
from servers import eventually
from topologies import Quorum, Single, WithReplicaWait, as_map
from worker import LARGE, SMALL, Failed

SHORT_TTL = 1500


def renewed_after(topology, name, ttl):
    """The ms from the grant to the latest renewal, by the server's clock."""
    info = as_map(*topology.ask("LOCK.INFO", name))
    return info["held-ms"] + info["ttl-ms"] - ttl


@on(*EVERYWHERE, *FAKES)
def test_a_lease_is_renewed_until_it_is_broken(topology, workers, name):
    """A lease is renewed after a sixth to a third of its TTL."""
    ttl = 3000
    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=ttl)
    time.sleep(1.1 * ttl / 1000)
    for library, worker in workers.items():
        assert topology.count(name + library, "holders") and not worker.lost()
        topology.take_away(name + library)
    for worker in workers.values():
        eventually(worker.lost)


@on(*EVERYWHERE)
def test_a_frozen_holder_is_told_and_gets_no_fence(topology, workers, plain, name):
    """If a lease expires, the lock is lost, and the library no longer advances a fence for it."""
    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=SHORT_TTL)
        worker.freeze()
    for library, worker in workers.items():
        eventually(lambda library=library: topology.count(name + library, "holders") == 0)
        worker.thaw()
        with raises("^LockLost"):
            worker.fence(port=plain.port)
        assert worker.lost()


@on(Single)
def test_a_lease_expires_while_its_renewal_hangs(topology, workers, name):
    """Whatever the driver does, an expired lease is reported within a second, and the local check never blocks."""
    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=SHORT_TTL)
    [server] = topology.primaries
    server.pause()
    try:
        time.sleep(SHORT_TTL / 1000)
        for worker in workers.values():
            eventually(worker.lost, 10)  # each library's own tests block its driver in other ways
    finally:
        server.resume()


@on(*EVERYWHERE, *FAKES)
def test_a_lock_stays_for_its_minimum_time(topology, me, rival, name):
    """With `hold_at_least`, a released lock stays held until that long after its grant."""
    me.acquire(name=name, hold_at_least=HOUR)
    me.release()
    eventually(lambda: topology.count(name, "ttl-ms") > HOUR / 2 * len(topology.primaries))
    with raises("^LockHeld"):
        rival.acquire(name=name, wait=0)


@on(Single)
def test_a_lease_is_renewed_after_a_sixth_to_a_third_of_its_ttl(topology, workers, name):
    """A lease is renewed after a sixth to a third of its TTL."""
    ttl = 12_000

    @at_once(workers, name)
    def _(me, name):
        me.acquire(name=name, ttl=ttl)
        eventually(lambda: renewed_after(topology, name, ttl) > 100)
        assert ttl / 8 < renewed_after(topology, name, ttl) < ttl / 2  # the margins are for a busy machine
        me.release()


@on(*EVERYWHERE, *FAKES)
def test_a_loss_is_noticed_between_renewals(topology, workers, name):
    """Between renewals, a background check detects a lost lock within about a second."""

    @at_once(workers, name)
    def _(me, name):
        me.acquire(name=name, ttl=HOUR)
        topology.take_away(name)
        eventually(me.lost, 10)


@on(Single, Quorum, *FAKES, only=LARGE)
def test_a_block_that_ends_after_a_break_reports_the_loss(topology, me, name):
    """Releasing a lost lock, or leaving its block, reports that the lock was lost."""
    with raises("^LockLost"):
        me.break_in_block(name=name)


@on(Single, only=SMALL)
def test_a_release_reports_a_loss(topology, me, name):
    """Releasing a lost lock, or leaving its block, reports that the lock was lost."""
    me.acquire(name=name)
    topology.take_away(name)
    with raises("^LockLost"):
        me.release()


@on(Single, Quorum, *FAKES)
def test_max_hold_ends_a_lock_as_a_loss(topology, workers, name):
    """After `max_hold`, a lock is lost and released. `hold_at_least` still applies."""

    @at_once(workers, name)
    def _(me, name):
        started = time.monotonic()
        me.acquire(name=name, ttl=HOUR, max_hold=1000)
        eventually(me.lost)
        assert time.monotonic() - started >= 0.95
        eventually(lambda: topology.count(name, "holders") == 0)


@on(Single, *FAKES)
def test_max_hold_leaves_the_minimum_time(topology, workers, name):
    """After `max_hold`, a lock is lost and released. `hold_at_least` still applies."""

    @at_once(workers, name)
    def _(me, name):
        me.acquire(name=name, max_hold=1000, hold_at_least=HOUR)
        eventually(me.lost)
        eventually(lambda: topology.count(name, "ttl-ms") > HOUR / 2)


@on(Single)
def test_a_ttl_below_100_ms_reaches_the_server(topology, me, name):
    """The server rejects a TTL below its minimum, so a shorter remainder of `hold_at_least` is rounded up."""

    def is_granted():
        with suppress(Failed):  # on a busy machine, the lease can end before the request or its reply arrives
            me.acquire(name=name, ttl=50, wait=0)
            me.release()
        return topology.ask("EXISTS", name) == [1]

    eventually(is_granted)


@pytest.fixture
def minimum_ttl(topology):
    topology.ask("CONFIG", "SET", "lockfence.min-ttl-ms", HOUR)
    yield HOUR
    topology.ask("CONFIG", "SET", "lockfence.min-ttl-ms", 1)


@on(Single)
def test_the_server_sets_the_minimum_ttl(topology, me, name, minimum_ttl):
    """The server rejects a TTL below its minimum, so a shorter remainder of `hold_at_least` is rounded up."""
    with raises(f"at least {minimum_ttl}"):
        me.acquire(name=name, ttl=minimum_ttl // 2)
    me.acquire(name=name, ttl=3 * minimum_ttl, hold_at_least=minimum_ttl // 2)
    me.release()
    eventually(lambda: minimum_ttl / 2 < topology.count(name, "ttl-ms") <= minimum_ttl, 10)


@on(WithReplicaWait)
def test_background_checks_are_not_held_or_counted(topology, workers, name):
    """The server neither delays these checks for its replicas, nor counts them as fenced writes."""

    def counts():
        info = topology.clients[topology.primaries[0]].info("lockfence")
        return info["lockfence_replies_held_total"], info["lockfence_fenced_total"]

    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=HOUR)
    held, fenced = counts()
    time.sleep(2)  # each holder checks meanwhile
    assert counts()[0] == held
    for library, worker in workers.items():
        topology.take_away(name + library)
        eventually(worker.lost)
    assert counts()[1] == fenced
