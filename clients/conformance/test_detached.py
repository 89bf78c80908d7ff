"""Locks that one process detaches and another resumes."""

import re
from statistics import median_low

import pytest
from fakes import FAKES
from linked import LinkedSingle
from scenario import EVERYWHERE, HOUR, UNKNOWN, at_once, on, raises
from servers import eventually
from topologies import Quorum, Single, Topology, connect
from worker import Failed

ALREADY_RESUMED = "^LockLost.*already resumed"


@on(*EVERYWHERE, *FAKES)
def test_another_language_resumes_a_lock(topology, me, rival, name):
    """Any library can resume a lock that another has detached."""
    token = me.acquire(name=name)
    assert rival.resume(text=me.detach() + "\n") == token
    text = rival.detach()
    with raises("^(?!LockLost)"):
        me.resume(text=text[:-1])
    assert me.resume(text=text) == token
    me.release()
    eventually(lambda: topology.count(name, "holders") == 0, 20)
    with raises("^LockLost"):
        rival.resume(text=text)


def time_left(topology: Topology, name: str) -> int:
    """Of the lease, in ms. On a quorum, a majority has at least this much, and a majority at most."""
    if isinstance(topology, Quorum):
        return median_low(topology.state(server, name).get("ttl-ms") or 0 for server in topology.primaries)
    return topology.count(name, "ttl-ms")


@pytest.mark.new_rule
@on(Single, Quorum, *FAKES)
def test_a_queued_lock_has_a_long_ttl(topology, me, rival, name):
    """A detached lock can have a longer TTL, and `resume` returns to the lock's own TTL, in any library."""
    ttl = HOUR // 10
    token = me.acquire(name=name, ttl=ttl)
    for sender, receiver in ((me, rival), (rival, me)):
        text = sender.detach(ttl=HOUR)
        assert HOUR / 2 < time_left(topology, name) <= HOUR
        assert receiver.resume(text=text) == token
        assert ttl / 2 < time_left(topology, name) <= ttl
    me.release()


def is_named(worker, holder):
    """Java's `resume` takes no options, so it uses the default name."""
    if worker.library in ("lettuce", "jedis"):
        return holder.endswith(f":{worker.process.pid}")
    return holder == worker.library


def token_or_error(worker, expected):
    """The token from the worker's open request, or None after the expected error."""
    try:
        return worker.result()
    except Failed as error:
        assert re.search(expected, str(error))


@on(*EVERYWHERE, *FAKES)
def test_a_second_resume_finds_the_lock_lost(topology, me, rival, name):
    """Only the first `resume` of a string gets the lock, and its process becomes the named holder."""
    token = rival.acquire(name=name, ttl=HOUR)
    text = rival.detach()
    assert me.resume(text=text) == token
    for late in (rival, me):
        with raises(ALREADY_RESUMED):
            late.resume(text=text)
    assert is_named(me, rival.holder(name=name))
    me.release()


@on(Single, Quorum)
def test_racing_resumes_have_at_most_one_winner(topology, workers, name):
    """Only the first `resume` of a string gets the lock, and its process becomes the named holder."""
    for library, first in workers.items():
        first.acquire(name=name + library, ttl=HOUR)
        eventually(lambda library=library: topology.count(name + library, "holders") == len(topology.primaries))
        text = first.detach()
        for worker in workers.values():
            worker.send("resume", text=text)
        winners = [worker for worker in workers.values() if token_or_error(worker, ALREADY_RESUMED)]
        # On a quorum, each server can go to another process.
        assert len(winners) == 1 or (isinstance(topology, Quorum) and not winners)
        for winner in winners:
            assert is_named(winner, first.holder(name=name + library))
            winner.release()


@on(LinkedSingle)
def test_a_resume_whose_reply_is_lost_can_be_retried(topology, workers, name):
    """After a `resume` with an unknown outcome, a retry in the same process gets the lock."""
    tokens = {me: me.acquire(name=f"{name} {library}", ttl=HOUR) for library, me in workers.items()}
    texts = {me: me.detach() for me in workers.values()}
    with topology.link.stopping("replies", "OWNER"):

        @at_once(workers, name)
        def _(me, _):
            with raises(UNKNOWN):
                me.resume(text=texts[me])

    for me, text in texts.items():
        _, _, owner, *_ = text.split(".")
        assert topology.ask("LOCK.EXTEND", f"{name} {me}", bytes.fromhex(owner), HOUR) == [0], "the resume has run"

        def retry(me=me, text=text):
            me.send("resume", text=text)
            return token_or_error(me, UNKNOWN)  # until its client has connected again

        assert eventually(retry) == tokens[me]
        me.release()


@on(Single)
@pytest.mark.parametrize("has_fence", [False, True])
def test_a_detached_lock_cannot_write(topology, me, rival, name, plain, has_fence):
    """A detached lock object and its fences refuse fenced commands."""
    key, data = name + "data", connect(plain) if has_fence else topology.clients[topology.primaries[0]]
    me.acquire(name=name)
    if has_fence:
        me.fence(port=plain.port)
    me.write(key=key, value="1")
    rival.resume(text=me.detach())
    with raises("(?i)detach"):
        me.write(key=key, value="2")
    with raises("(?i)detach"):
        me.call(words=["INCR", key])
    with raises("(?i)detach"):
        me.transaction(commands=[["INCR", key]])
    assert data.get(key) == "1"
    rival.release()
