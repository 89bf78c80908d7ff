"""A request that waits has a connection of its own, so a release can overtake it."""

import time
from contextlib import contextmanager

import pytest
from linked import LinkedQuorum, LinkedSingle
from scenario import HOUR, at_once, await_ended, await_free, on
from servers import eventually
from worker import LIBRARIES, NODE

LATE = 0.3  # seconds. The libraries that repeat a release have done so by then
BRIEFLY = 600  # ms. Enough to open a connection, and less than the timeout of its request

pytestmark = pytest.mark.new_rule


@contextmanager
def overtaken_wait(topology, me, name, **options):
    """The block ends a wait. Its request reaches a free lock only after its release, and must leave nothing."""
    free = topology.occupy(name)
    with topology.link.delaying(name, "WAIT") as waits, topology.link.tampering("LOCK.RELEASE", name) as releases:
        me.start(operations=[[0, "keep", {"number": 0, "name": name, "ttl": HOUR, **options}]])
        eventually(lambda: waits)
        yield
        owner = waits[0].words[2]
        eventually(lambda: any(release.reply and owner in release.words for release in releases))
        time.sleep(LATE)
        free()
    assert "error" in await_ended(me, 1)[0]
    eventually(lambda: waits[0].reply or not waits[0].connection.is_open)
    await_free(topology, name)
    topology.await_waiters(name, 0)


@on(LinkedSingle, LinkedQuorum, only=[library for library in LIBRARIES if library != "threads"])
def test_a_cancelled_wait_leaves_no_lease(topology, workers, name):
    """A wait that is given up leaves no lease, even if its release overtakes its request."""

    @at_once(workers, name)
    def _(me, name):
        with overtaken_wait(topology, me, name):
            me.cancel(number=0)


@on(LinkedSingle, LinkedQuorum, only=(*NODE, "rust"))  # at a deadline, the others wait for the reply
def test_a_wait_that_times_out_leaves_no_lease(topology, workers, name):
    """A wait that is given up leaves no lease, even if its release overtakes its request."""

    @at_once(workers, name)
    def _(me, name):
        with overtaken_wait(topology, me, name, wait=BRIEFLY):
            pass
