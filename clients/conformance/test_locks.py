"""Locks and their queue. The rival uses another language."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from fakes import FAKES, AsyncioFake, ThreadsFake
from scenario import EVERYWHERE, HOUR, WITH_DATA, at_once, on, raises
from servers import eventually
from topologies import PATIENCE, Quorum, Single, connect
from worker import LIBRARIES

import lockfence

KEEP = 4  # seconds for which a waiter's place outlasts its last request


@on(*EVERYWHERE, *FAKES)
def test_one_holder_and_rising_tokens(topology, me, rival, name):
    """A lock has one holder, and tokens increase."""
    first = rival.acquire(name=name)
    for wait in (0, 200):
        with raises("^LockHeld"):
            me.acquire(name=name, wait=wait)
    topology.await_waiters(name, 0)
    me.send("acquire", name=name)
    topology.await_waiters(name, 1)
    rival.release()
    assert me.result() > first
    me.release()
    eventually(lambda: topology.count(name, "holders") == 0, 20)


@on(*EVERYWHERE, ThreadsFake, AsyncioFake)  # in Node.js, as on a server, one process counts as one waiter
def test_all_languages_share_one_queue(topology, workers, name, monkeypatch):
    """Processes in all languages take turns in one queue."""
    if isinstance(topology, Quorum):
        # A waiter queues elsewhere if the queue's server is slow, unless there is no majority without it.
        refusing, *needed = topology.primaries
        connect(refusing).set(name, "no lock")
        monkeypatch.setattr(topology, "primaries", needed)
    queue = list(workers.values())
    token = queue[0].acquire(name=name)
    for place, waiter in enumerate(queue[1:], 1):
        waiter.send("acquire", name=name)
        topology.await_waiters(name, place)
    for holder, waiter in itertools.pairwise(queue):
        holder.release()
        token, earlier = waiter.result(), token
        assert token > earlier
    queue[-1].release()


@on(Single, Quorum)
def test_a_busy_process_gets_its_turns(topology, workers, name):
    """With a backlog of waiters, a process gets at least half of its fair share of turns, even if callers cancel."""
    assert_a_backlog_gets_turns(topology, workers, name, wait=1000)


@on(Single, Quorum, only=[library for library in LIBRARIES if library != "threads"])  # nothing cancels Python's threads
def test_a_busy_process_gets_its_turns_if_callers_cancel(topology, workers, name):
    """With a backlog of waiters, a process gets at least half of its fair share of turns, even if callers cancel."""
    assert_a_backlog_gets_turns(topology, workers, name, cancel=1000)


def assert_a_backlog_gets_turns(topology, workers, name, **end_of_waits):
    rivals, hold = 3, 50

    def take_turns(name, is_wanted):
        clients = [server.client() for server in topology.primaries]
        locks, turns = lockfence.Lockfence(clients if len(clients) > 1 else clients[0]), 0
        while is_wanted():
            with locks.lock(name):
                turns += 1
                time.sleep(hold / 1000)
        locks.close()
        return turns

    @at_once(workers, name)
    def _(me, name):
        # Waiters come five times as fast as the process can get turns, so most of them give up.
        me.send("rush", name=name, times=200, every=40, hold=hold, **end_of_waits)
        with ThreadPoolExecutor(rivals) as threads:
            end = time.monotonic() + PATIENCE
            runs = [
                threads.submit(take_turns, name, lambda: not me.has_result() and time.monotonic() < end)
                for _ in range(rivals)
            ]
        mine, theirs = me.result(), sum(run.result() for run in runs)
        assert theirs > 0 and mine >= (mine + theirs) / (rivals + 1) / 2


@on(*EVERYWHERE, *FAKES)
def test_readers_share_a_lock(topology, me, workers, name):
    """Readers share a lock, and a semaphore admits holders up to its limit."""
    readers = [worker for worker in workers.values() if worker is not me]
    for reader in readers:
        reader.acquire(name=name, shared=True)
    with raises("^LockHeld"):
        me.acquire(name=name, wait=0)
    for reader in readers:
        reader.release()


@on(*WITH_DATA, *FAKES)
def test_a_semaphore_admits_its_limit(topology, me, workers, name):
    """Readers share a lock, and a semaphore admits holders up to its limit."""
    holders = [worker for worker in workers.values() if worker is not me]
    for holder in holders:
        holder.acquire(name=name, limit=len(holders))
    with raises("^LockHeld"):
        me.acquire(name=name, limit=len(holders), wait=0)
    for holder in holders:
        holder.release()


@on(*EVERYWHERE, *FAKES)
def test_others_see_the_name_of_the_holder(topology, me, rival, name):
    """Other clients see the holder's name, by default `host:pid`."""
    assert me.holder(name=name) is None
    rival.acquire(name=name)
    assert me.holder(name=name) == rival.library
    rival.release()


@on(*EVERYWHERE, *FAKES)
def test_a_client_never_loses_to_its_own_release(topology, me, name):
    """A non-blocking acquire is not refused because your own release is still in flight."""
    assert me.retake(name=name, times=50) == 0


@on(*EVERYWHERE, *FAKES)
def test_a_try_takes_no_place_in_the_queue(topology, me, name):
    """A waiter keeps its queue position, and a non-blocking acquire does not join the queue."""
    release = topology.occupy(name)
    with raises("^LockHeld"):
        me.acquire(name=name, wait=0)
    assert topology.count(name, "waiters") == 0
    release()


@on(Single)
def test_a_waiter_keeps_its_place(topology, workers, name):
    """A waiter keeps its queue position, and a non-blocking acquire does not join the queue."""

    @at_once(workers, name)
    def _(me, name):
        release = topology.occupy(name)
        me.send("acquire", name=name)
        topology.await_waiters(name, 1)
        topology.ask("LOCK.ACQUIRE", name, "later", 60_000, "KEEP", 60_000)
        assert not me.has_result(within=KEEP + 1)
        release()
        me.result()
        assert topology.count(name, "waiters") == 1
        me.release()


@on(*EVERYWHERE)
def test_a_frozen_waiter_loses_its_place_and_queues_again(topology, workers, name):
    """A waiter that is silent for 4 s (the libraries' `KEEP`) loses its position, and queues again when it wakes."""

    @at_once(workers, name)
    def _(me, name):
        release = topology.occupy(name)
        me.send("acquire", name=name)
        topology.await_waiters(name, 1)
        me.freeze()
        eventually(lambda: topology.count(name, "waiters") == 0, 5 * KEEP)
        me.thaw()
        topology.await_waiters(name, 1)
        release()
        me.result()
        me.release()


@on(*WITH_DATA)
@pytest.mark.parametrize("mode", [{"shared": True}, {"limit": 100}], ids=["readers", "semaphore"])
def test_a_crowd_stays_behind_an_earlier_writer(topology, workers, name, mode):
    """Readers and a semaphore's waiters never pass a writer that is ahead of them locally or at the server."""
    crowd = 20

    @at_once(workers, f"{name} {mode}")
    def _(me, name):
        def ask_as_writer():
            return topology.ask("LOCK.ACQUIRE", name, "writer", HOUR, "KEEP", 60_000)[0]

        release = topology.occupy(name)
        me.start(operations=[[1, "turn", {"name": name, "words": ["INCR", f"{name}:count"], **mode}]])
        topology.await_waiters(name, 1)
        assert not ask_as_writer()
        me.send("burst", names=[name] * crowd, wait=HOUR, **mode)
        time.sleep(0.1)  # so that the crowd is probably in line when the first waiter's grant invites it
        release()
        eventually(ask_as_writer)
        assert int(topology.ask("GET", f"{name}:count")[0]) == 1
        topology.ask("LOCK.RELEASE", name, "writer")
        assert sorted(outcome["count"] for outcome in me.result()) == list(range(2, crowd + 2))
        assert [reply["number"] for reply in eventually(me.ended)] == [1]
