"""What a quorum does around a loss, and around the failure of one server. All libraries go through it at once."""

import time
from contextlib import ExitStack, closing

import pytest
from scenario import HOUR, STOPPING, at_once, let_go, raises
from servers import SHORT_TTL, eventually
from topologies import Quorum
from wall_clocks import WallClocks
from worker import LARGE, Failed, Worker

DAY = 86_400  # seconds
ON_ITS_WAY = 200  # ms. A lease that expires stands for a late release, so that a slow test cannot delay it


@pytest.fixture
def quorum():
    with Quorum() as quorum:
        yield quorum


@pytest.fixture
def workers(quorum):
    with ExitStack() as stack:
        workers = {library: stack.enter_context(closing(Worker(library, quorum))) for library in LARGE}
        for library, worker in workers.items():
            worker.acquire(name=f"connect {library}")
            worker.release()
        yield workers


def last_at(quorum, server, name):
    """A name like that, for a lock in whose order this server comes last."""
    names = (f"{name} {number}" for number in range(1000))
    return next(name for name in names if quorum.in_order(name)[-1] is server)


def acquire_without(quorum, server, me, name):
    """Takes the lock while a rival has it at `server`. Returns the function that frees that server."""
    assert quorum.at(server, "LOCK.ACQUIRE", name, "rival", HOUR)
    me.acquire(name=name, ttl=HOUR)
    return lambda: quorum.at(server, "LOCK.RELEASE", name, "rival")


def test_the_leases_of_a_lost_lock_stay_until_the_holder_lets_go(quorum, workers):
    """A lost lock's remaining leases are no longer renewed, but are not released until the holder releases it."""
    *broken, kept = quorum.primaries

    def lose(me, name, ttl):
        me.acquire(name=name, ttl=ttl)
        eventually(lambda: quorum.count(name, "holders") == 3)
        for server in broken:
            quorum.at(server, "LOCK.BREAK", name)
        eventually(me.lost)

    @at_once(workers, "lock")
    def _(me, name):
        lose(me, name, HOUR)
        time.sleep(STOPPING)
        assert quorum.state(kept, name)["holders"] == 1
        let_go(me)
        eventually(lambda: quorum.count(name, "holders") == 0)

        lose(me, name, 1000 * SHORT_TTL)
        eventually(lambda: quorum.count(name, "holders") == 0)


def test_a_lost_lock_keeps_its_minimum_time(quorum, workers):
    """`hold_at_least` also applies to the leases that remain of a lost lock."""
    *broken, kept = quorum.primaries

    @at_once(workers, "lock")
    def _(me, name):
        me.acquire(name=name, ttl=3 * HOUR, hold_at_least=HOUR)
        eventually(lambda: quorum.count(name, "holders") == 3)
        for server in broken:
            quorum.at(server, "LOCK.BREAK", name)
        eventually(me.lost)
        let_go(me)
        eventually(lambda: quorum.state(kept, name)["ttl-ms"] <= HOUR)
        assert quorum.state(kept, name)["ttl-ms"] > HOUR / 2


def test_a_failed_resume_leaves_no_lease(quorum, workers):
    """A `resume` that finds the lock lost releases its remaining leases."""

    @at_once(workers, "lock")
    def _(me, name):
        me.acquire(name=name, ttl=HOUR)
        eventually(lambda: quorum.count(name, "holders") == 3)
        text = me.detach()
        for server in quorum.primaries[1:]:
            quorum.at(server, "LOCK.BREAK", name)
        with raises("^LockLost"):
            me.resume(text=text)
        eventually(lambda: quorum.count(name, "holders") == 0)


def test_a_holder_takes_the_server_that_a_rival_had_at_the_grant(quorum, workers):
    """A holder soon gains a server that a rival held at the grant, and then survives another server's failure."""
    failing, _, missing = quorum.primaries
    names = {me: last_at(quorum, missing, library) for library, me in workers.items()}
    for me, name in names.items():
        acquire_without(quorum, missing, me, name)()
    for name in names.values():
        eventually(lambda name=name: quorum.state(missing, name).get("held-ms", 0) > 1000)
    quorum.at(failing, "FLUSHALL")
    time.sleep(2)  # each holder checks meanwhile
    assert not [me for me in names if me.lost()]


def test_a_server_that_is_down_raises_no_rate_of_renewals(quorum, workers):
    """A server that stays down causes at most three early renewals."""
    counting, _, down = quorum.primaries
    down.kill()

    def renewals():
        return quorum.clients[counting].info("commandstats").get("cmdstat_lock.extend", {}).get("calls", 0)

    for library, me in workers.items():
        me.acquire(name=library, ttl=HOUR)
    before = renewals()
    time.sleep(3)
    python = 2  # of the workers. The others renew only when that is due
    assert renewals() - before <= 3 * python


def test_two_queues_merge(quorum, workers):
    """While a server hangs, a queue's head that needs a server earlier in the order moves to that server's queue."""
    hung = quorum.primaries[0]
    names = {me: last_at(quorum, hung, library) for library, me in workers.items()}
    for me, name in names.items():
        first, second, _ = quorum.in_order(name)
        quorum.occupy(name)
        # While the first server fails, the waiter must queue on the second, whichever server is slow.
        quorum.at(first, "SET", name, "no lock")
        me.send("acquire", name=name, ttl=HOUR)
        eventually(lambda second=second, name=name: quorum.state(second, name)["waiters"] == 1)
        with quorum.clients[first].pipeline() as at_one_time:
            at_one_time.delete(name).execute_command("LOCK.ACQUIRE", name, "occupant", HOUR).execute()
    hung.pause()
    for me, name in names.items():
        first, second, _ = quorum.in_order(name)
        quorum.at(second, "LOCK.RELEASE", name, "occupant")
        eventually(lambda first=first, name=name: quorum.state(first, name)["waiters"] == 1)
        quorum.at(first, "LOCK.RELEASE", name, "occupant")
        assert me.result()


def assert_info_outwaits_a_release_and_a_grant(quorum, early, late, me, name):
    """Each has reached only the early one of the two servers that answer."""
    assert quorum.at(late, "LOCK.ACQUIRE", name, "leaving/1", ON_ITS_WAY)
    assert me.holder(name=name) is None

    assert quorum.at(early, "LOCK.ACQUIRE", name, "next/1", HOUR)
    assert quorum.at(late, "LOCK.ACQUIRE", name, "leaving/2", ON_ITS_WAY)
    me.send("holder", name=name)
    assert quorum.at(late, "LOCK.ACQUIRE", name, "next/1", HOUR, "WAIT", HOUR)
    assert me.result() == "next"


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_silent_server_is_no_evidence(quorum, workers, fault):
    """If only a silent server could tell whether a lock is lost, free or held, `resume` and `info` say `NoQuorum`."""
    granting, silent, missing = quorum.primaries
    detached = {}
    for library, me in workers.items():
        name = last_at(quorum, missing, library)
        acquire_without(quorum, missing, me, name)  # the rival stays, or the last renewal could still take that server
        detached[me] = name, me.detach()
    quorum.at(silent, "SAVE")
    getattr(silent, fault)()

    @at_once(workers, "free")
    def _(me, free):
        name, text = detached[me]
        assert me.holder(name=free) is None
        assert_info_outwaits_a_release_and_a_grant(quorum, granting, missing, me, free)
        with raises("^NoQuorum"):
            me.holder(name=name)
        with raises("^NoQuorum"):
            me.resume(text=text)

    silent.resume() if fault == "pause" else silent.start()

    def resumes(me):
        try:
            return me.resume(text=detached[me][1])
        except Failed as error:  # until its client has connected again
            assert str(error).startswith("NoQuorum")

    for library, me in workers.items():
        eventually(lambda me=me: resumes(me))
        assert me.holder(name=detached[me][0]) == library


def test_the_error_names_a_server_whose_tokens_are_ahead(quorum, workers, tmp_path):
    """If a server's tokens are too far ahead for the others, the error names that server."""
    down, _, ahead = quorum.primaries
    ahead.kill()
    ahead.environment = WallClocks(tmp_path).environment(DAY)
    ahead.start()
    down.kill()

    def error_of(me, name):
        with raises("^NoQuorum") as raised:
            me.acquire(name=name, wait=0)
        return str(raised.value)

    @at_once(workers, "lock")
    def _(me, name):
        error = eventually(lambda: " s ahead of " in (error := error_of(me, name)) and error)
        assert f":{ahead.port}" in error and "start" not in error
