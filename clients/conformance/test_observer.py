"""What an application's observer hears, which is the same in every library."""

import time
from functools import partial

import pytest
from linked import LinkedSingle
from scenario import HOUR, at_once, let_go, on, raises
from servers import eventually
from tampering import unconfirmed
from topologies import WithReplicaWait
from worker import LIBRARIES, PYTHON, SMALL

PAUSE = 200  # ms


def heard(worker):
    """The events since the last call, each as its phase, its outcome and its names."""
    events = worker.events()
    for event in events:
        assert event["outcome"] == "cancelled" or bool(event["error"]) == (event["outcome"] in ("failed", "lost"))
        assert f"{worker.library}/" not in (event["error"] or ""), "the owner is a secret"
    return [(event["phase"], event["outcome"], *event["names"]) for event in events]


@pytest.fixture
def servers():
    with WithReplicaWait() as topology:
        yield topology


def test_each_wait_and_hold_is_reported_once(servers, launch):
    """An observer hears once of each wait and each hold, with its outcome and duration."""
    workers = {library: launch(library, servers, environment={"OBSERVE": "1"}) for library in LIBRARIES}

    def run(step):
        at_once(workers, step.__name__)(partial(step, servers))

    for step in (released, held, grouped, lost, detached, queued_locally, cancelled):
        run(step)

    [primary] = servers.primaries
    with servers.hung_replica():
        eventually(lambda: servers.clients[primary].info("lockfence")["lockfence_replica_wait_state"] == "paused")
        run(paused)

    for library, me in workers.items():
        me.acquire(name=library, ttl=HOUR)
        assert heard(me) == [("wait", "granted", library)]
    primary.kill()
    run(down)


@on(LinkedSingle)
def test_a_hold_ends_when_the_release_is_called(topology, workers, name):
    """An observer hears once of each wait and each hold, with its outcome and duration."""

    @at_once(workers, name)
    def _(me, name):
        for options, command in (({}, "LOCK.RELEASE"), ({"hold_at_least": HOUR}, "LOCK.EXTEND")):
            me.events()
            began = time.monotonic()
            me.acquire(name=name, ttl=HOUR, **options)
            with topology.link.holding(command, name) as await_reply:
                me.send("release")
                await_reply()
                at_most = 1000 * (time.monotonic() - began)
                me.has_result(within=0.05)  # this time must not count
            me.result()
            wait, hold = (event["duration"] for event in me.events())
            assert wait + hold <= at_most + 1


@on(LinkedSingle, only=(*PYTHON, *SMALL))  # Node.js keeps trying for 2 s, and Rust gives the lock up
def test_a_failed_detach_does_not_end_the_hold(topology, me, name):
    """An observer hears once of each wait and each hold, with its outcome and duration."""
    me.events()
    me.acquire(name=name, ttl=HOUR)
    with topology.link.tampering("LOCK.EXTEND", name, reply=unconfirmed), raises("^NoQuorum"):
        me.detach()
    assert heard(me) == [("wait", "granted", name)]
    me.detach()
    assert heard(me) == [("hold", "detached", name)]


def released(_, me, name):
    me.acquire(name=name)
    assert heard(me) == [("wait", "granted", name)]
    me.release()
    assert heard(me) == [("hold", "released", name)]

    began = time.monotonic()
    me.acquire(name=name, hold_at_least=20_000)
    time.sleep(PAUSE / 1000)
    me.release()
    wait, hold = (event["duration"] for event in me.events())
    assert hold >= PAUSE - 1 and wait + hold <= 1000 * (time.monotonic() - began) + 1


def held(topology, me, name):
    topology.occupy(name)
    for wait in (0, 1000):
        with raises("^LockHeld"):
            me.acquire(name=name, wait=wait)
        assert heard(me) == [("wait", "held", name)]


def grouped(topology, me, name):
    names = [f"{name} {number}" for number in range(5)]
    me.acquire_all(names=names[::-1])
    me.release()
    assert heard(me) == [("wait", "granted", *names), ("hold", "released", *names)]

    topology.occupy(names[-1])
    with raises("^LockHeld"):
        me.acquire_all(names=names, wait=0)
    assert heard(me) == [("wait", "held", *names)]


def lost(topology, me, name):
    me.acquire(name=name)
    topology.take_away(name)
    eventually(me.lost)
    assert heard(me) == [("wait", "granted", name)], "the hold ends only when the application gives the lock up"
    let_go(me)
    assert heard(me) == [("hold", "lost", name)]


def detached(_, me, name):
    me.acquire(name=name)
    text = me.detach()
    let_go(me)
    assert heard(me) == [("wait", "granted", name), ("hold", "detached", name)]
    me.resume(text=text)
    me.release()
    assert heard(me) == [("wait", "granted", name), ("hold", "released", name)]
    with raises("^LockLost"):
        me.resume(text=text)
    assert heard(me) == [("wait", "failed", name)]


def queued_locally(topology, me, name):
    release = topology.occupy(name)
    start_turn(topology, me, name)
    with raises("^LockHeld"):
        me.acquire(name=name, wait=PAUSE)
    [wait] = me.events()
    assert wait["outcome"] == "held" and wait["duration"] > PAUSE / 2
    release()
    eventually(me.ended)
    assert heard(me) == [("wait", "granted", name), ("hold", "released", name)]


def cancelled(topology, me, name):
    if me.library == "threads":  # nothing cancels Python's threads
        return
    topology.occupy(name)
    start_turn(topology, me, name)
    me.cancel(number=1)
    eventually(me.ended)
    assert heard(me) == [("wait", "cancelled", name)]


def paused(_, me, name):
    with raises("replica"):
        me.acquire(name=name, wait=1000)
    assert heard(me) == [("wait", "failed", name)], "a failure must never look like a busy lock"


def down(_, me, name):
    let_go(me)
    assert heard(me) == [("hold", "failed", me.library)]
    with raises("^(?!LockHeld)"):
        me.acquire(name=name, wait=0)
    assert heard(me) == [("wait", "failed", name)]


def start_turn(topology, me, name):
    me.start(operations=[[1, "turn", {"name": name, "words": ["INCR", f"{name}:count"]}]])
    topology.await_waiters(name, 1)
