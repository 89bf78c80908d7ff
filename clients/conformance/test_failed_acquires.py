"""A failing server must not pass for a held lock, because applications skip their work on both."""

import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from scenario import FAILURE, HOUR, at_once, raises
from servers import eventually, free_port
from topologies import HOST
from worker import LIBRARIES, Failed

WARNS_AFTER = 5  # seconds
# The words in the warning, the fault, and its repair.
REFUSALS = [
    ("OOM", "CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
    ("NOPERM", "ACL SETUSER default -lock.acquire", "ACL SETUSER default +@all"),
    ("READONLY", f"REPLICAOF {HOST} {{nowhere}}", "REPLICAOF NO ONE"),
]


@pytest.fixture
def launch_all(launch, tmp_path):
    """Starts a worker for each library, and keeps its log."""
    with ExitStack() as stack:
        logs = {library: stack.enter_context(open(tmp_path / library, "w")) for library in LIBRARIES}
        yield lambda topology: {library: launch(library, topology, stderr=log) for library, log in logs.items()}


@pytest.fixture
def warnings(tmp_path):
    def warnings(worker, cause=""):
        lines = (tmp_path / worker.library).read_text().splitlines()
        return [line for line in lines if "could not be acquired" in line and cause in line]

    return warnings


@pytest.fixture
def connected(single, launch_all):
    workers = launch_all(single)

    @at_once(workers, "connect")
    def _(me, name):
        me.acquire(name=name)
        me.release()

    return workers


def test_each_cause_is_logged_once(single, connected, warnings):
    """A failed acquire logs the cause, at most every ten minutes. A held lock logs nothing."""
    single.occupy("held")

    @at_once(connected, "")
    def _(me, _):
        for wait in (0, 1000):
            with raises("^LockHeld"):
                me.acquire(name="held", wait=wait)

    for cause, fault, repair in REFUSALS:
        single.ask(*fault.format(nowhere=free_port()).split())

        @at_once(connected, "job")
        def _(me, name, cause=cause):
            for number in range(2):
                with raises(FAILURE):
                    me.acquire(name=f"{name} {number}", wait=0)
            eventually(lambda: warnings(me, cause))

        single.ask(*repair.split())

    single.primaries[0].kill()

    @at_once(connected, "last")
    def _(me, name):
        with raises(FAILURE):
            me.acquire(name=name, wait=0)
        eventually(lambda: warnings(me, name))
        assert not warnings(me, "held")
        assert [len(warnings(me, cause)) for cause, *_ in REFUSALS] == [1] * len(REFUSALS)


def test_a_refused_minimum_hold_is_reported(single, connected, tmp_path):
    """If the server refuses the remainder of `hold_at_least`, the caller gets an error or a warning."""
    single.ask("CONFIG", "SET", "lockfence.max-ttl-ms", HOUR)

    @at_once(connected, "job")
    def _(me, name):
        try:
            me.acquire(name=name, hold_at_least=2 * HOUR)
            me.release()
        except Failed as error:
            assert str(HOUR) in str(error)
        else:
            eventually(lambda: str(HOUR) in (tmp_path / me.library).read_text())


def test_a_missing_module_is_logged_without_the_owner(plain, launch_all, warnings):
    """A failed acquire logs the cause, at most every ten minutes. A held lock logs nothing."""

    @at_once(launch_all(SimpleNamespace(kind="single", addresses=[str(plain.port)])), "job")
    def _(me, name):
        with raises(FAILURE):
            me.acquire(name=name)
        [warning] = eventually(lambda: warnings(me, "module"))
        assert name in warning and f"{me.library}/" not in warning


def test_a_failing_wait_is_logged_and_goes_on(single, connected, warnings):
    """A wait that has kept failing for 5 s logs the cause too."""
    single.ask("CONFIG", "SET", "maxmemory", 1)
    began = time.monotonic()
    for library, me in connected.items():
        me.send("acquire", name=library, ttl=HOUR)

    @at_once(connected, "")
    def _(me, _):
        eventually(lambda: warnings(me, "OOM"))
        assert time.monotonic() - began > WARNS_AFTER - 1

    single.ask("CONFIG", "SET", "maxmemory", 0)
    for me in connected.values():
        assert me.result() and len(warnings(me)) == 1
