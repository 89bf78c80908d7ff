"""Work that is still open when its lock is lost and taken again."""

from contextlib import closing

import pytest
from batch import SIZE, Batch
from disturbances import lock_is_taken_again
from fakes import FAKES
from link import Link
from linked import LinkedSingle
from scenario import HOUR, on, raises
from servers import eventually
from topologies import Single
from worker import PYTHON


@on(LinkedSingle)
def test_writes_under_way_keep_their_tokens(topology, me):
    """A write, a transaction and a fence keep their original tokens, even if the lock or group is acquired again."""
    for work in ["writes", "transactions", "group", "fence"]:
        batch = Batch(topology, me, work)
        batch.prepare()
        outcome = lock_is_taken_again(batch)
        assert (outcome["results"], outcome["data"]) == (["rejected"] * SIZE, ["other"]), work
        assert me.transaction(commands=[["RPUSH", batch.key, "next hold"]]) == [2]
        me.release()


@on(Single, *FAKES, only=PYTHON)
@pytest.mark.parametrize("is_group", [False, True])
def test_an_open_transaction_keeps_its_tokens(topology, me, name, is_group):
    """A write, a transaction and a fence keep their original tokens, even if the lock or group is acquired again."""
    commands = [["INCR", name + "data"]]
    if is_group:
        me.acquire_all(names=[name + "1", name + "2"])
    else:
        me.acquire(name=name)
    with raises("^(Fenced|LockLost)"):
        me.transaction(commands=commands, acquires_again=True)
    assert me.transaction(commands=commands) == [1]
    me.release()


@on(Single, only=PYTHON)
def test_a_fence_that_is_half_made_takes_no_later_token(topology, me, name, with_module):
    """A write, a transaction and a fence keep their original tokens, even if the lock or group is acquired again."""
    me.acquire_all(names=[name + "1", name + "2"], ttl=HOUR)
    with closing(Link()) as link:
        with link.stopping("replies", "FENCE.ADVANCE"):
            me.start(operations=[(0, "fence", {"port": link.lead_to(with_module)})])
            eventually(lambda: link.count("FENCE.ADVANCE"))
            me.acquire_again()
        [reply] = eventually(me.ended)
    assert reply.get("error", "no error").startswith(("Fenced", "LockLost"))
    me.release()
