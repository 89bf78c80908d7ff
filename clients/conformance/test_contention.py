"""What the libraries tell the server, so that an operator can find a hot lock and a hung holder."""

import time
from contextlib import ExitStack

import pytest
from fakes import FAKES
from releases import released_module
from scenario import EVERYWHERE, HOUR, at_once, await_mark, let_go, libraries_for, on, raises
from servers import eventually
from topologies import Quorum, Single, WithReplicaWait
from worker import SMALL

CALLERS = 8
IN_LINE_MS = 300
MODES = {"exclusive": {}, "semaphore": {"limit": CALLERS}, "readers": {"shared": True}}


def serve_a_line(topology, worker, name, journal, mode):
    """The callers of one process wait together for at least `IN_LINE_MS`, and then take turns."""
    journal.touch()
    free = topology.occupy(name)
    visit = {"name": name, "ttl": HOUR, "wait": HOUR, "hold": 0, "journal": str(journal), **mode}
    worker.start(operations=[[number, "visit", visit | {"label": str(number)}] for number in range(CALLERS)])
    eventually(lambda: topology.count(name, "waiters"))
    eventually(worker.is_idle)  # no server sees a waiter join the line of its process
    time.sleep(IN_LINE_MS / 1000)
    free()
    replies = []
    eventually(lambda: replies.extend(worker.ended()) or len(replies) == CALLERS)
    assert [reply["error"] for reply in replies if "error" in reply] == []


def counted_wait_ms(topology):
    return sum(topology.clients[server].info("lockfence")["lockfence_wait_ms_sum"] for server in topology.primaries)


def assert_waits_are_counted(topology, worker, name, journal, mode):
    before, began = counted_wait_ms(topology), time.monotonic()
    serve_a_line(topology, worker, name, journal, mode)
    counted, elapsed_ms = counted_wait_ms(topology) - before, 1000 * (time.monotonic() - began)
    assert CALLERS * IN_LINE_MS <= counted <= CALLERS * elapsed_ms * len(topology.primaries)


@pytest.mark.new_rule
@on(*EVERYWHERE)
def test_the_server_counts_the_wait_in_the_local_queue(topology, me, name, tmp_path):
    """The server's statistics include the time that a caller has waited in the local queue."""
    assert_waits_are_counted(topology, me, name, tmp_path / "journal", MODES["exclusive"])


@pytest.mark.new_rule
@on(Single, WithReplicaWait)
@pytest.mark.parametrize("mode", ["semaphore", "readers"])
def test_the_server_counts_the_wait_of_invited_callers(topology, me, name, tmp_path, mode):
    """The server's statistics include the time that a caller has waited in the local queue."""
    assert_waits_are_counted(topology, me, name, tmp_path / "journal", MODES[mode])


def refused_acquires(topology):
    stats = [topology.clients[server].info("commandstats") for server in topology.primaries]
    return max(each["cmdstat_lock.acquire"]["failed_calls"] for each in stats)


@pytest.mark.parametrize("kind", [WithReplicaWait, Quorum])
def test_the_released_module_refuses_waited_in_silence(kind, monkeypatch, launch, tmp_path):
    """If the module accepts `WAITED` only from readers, other callers omit it, without an error or a warning."""
    monkeypatch.setenv("LOCKFENCE_MODULE", released_module())
    with kind() as topology, ExitStack() as stack:
        for library in libraries_for(kind):
            log = tmp_path / library
            worker = launch(library, topology, stderr=stack.enter_context(log.open("w")))
            worker.acquire(name=library)
            worker.release()
            before = refused_acquires(topology)
            serve_a_line(topology, worker, library, tmp_path / "journal", MODES["exclusive"])
            assert refused_acquires(topology) - before <= 1, library
            if kind is not Quorum:
                serve_a_line(topology, worker, library, tmp_path / "journal", MODES["semaphore"])
            assert log.read_text() == "", library


@pytest.mark.new_rule
@on(*EVERYWHERE, *FAKES)
def test_a_minimum_hold_is_marked_as_finished(topology, me, name):
    """A lease that stays only for `hold_at_least` belongs to `finished:<owner>`."""
    me.acquire(name=name, hold_at_least=HOUR)
    assert me.holder(name=name) == me.library
    me.release()
    await_mark(me, name)

    members = [f"{name} {number}" for number in range(3)]
    me.acquire_all(names=members, hold_at_least=HOUR)
    me.release()
    for member in members:
        await_mark(me, member)


@pytest.mark.new_rule
@on(*EVERYWHERE)
def test_a_resumed_lock_is_marked_by_its_last_holder(topology, me, rival, name):
    """A lease that stays only for `hold_at_least` belongs to `finished:<owner>`."""
    rival.acquire(name=name, hold_at_least=HOUR)
    text = rival.detach()
    assert me.holder(name=name) == rival.library
    me.resume(text=text)
    eventually(lambda: me.holder(name=name) != rival.library)
    holder = me.holder(name=name)  # Java's resume takes no name
    me.release()
    await_mark(me, name, holder)


@pytest.mark.new_rule
@on(Single)
def test_a_lock_is_marked_after_max_hold(topology, workers, name):
    """A lease that stays only for `hold_at_least` belongs to `finished:<owner>`."""

    @at_once(workers, name)
    def _(me, name):
        me.acquire(name=name, max_hold=200, hold_at_least=HOUR)
        await_mark(me, name)
        let_go(me)
        assert topology.count(name, "ttl-ms") > HOUR / 2


@on(Single, only=SMALL)
def test_a_minimum_hold_does_not_hide_a_loss(topology, me, name):
    """Releasing a lost lock, or leaving its block, reports that the lock was lost."""
    me.acquire(name=name, ttl=HOUR, hold_at_least=HOUR)
    topology.take_away(name)
    with raises("^LockLost"):
        me.release()
    assert topology.count(name, "holders") == 0
