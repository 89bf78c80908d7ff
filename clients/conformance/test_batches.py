"""A group asks for its free locks in batches."""

import os
import random

import pytest
from fakes import FAKES
from linked import LinkedSingle
from scenario import FAILURE, HOUR, at_once, await_ended, await_free, members, on, raises
from servers import eventually
from tampering import lost
from topologies import Single
from worker import LARGE, LIBRARIES


def visit(number, journal=os.devnull, **arguments):
    return [number, "visit", {"ttl": HOUR, "hold": 0, "journal": str(journal), "label": str(number), **arguments}]


@pytest.mark.new_rule
@on(LinkedSingle)
def test_the_last_lock_of_a_batch_is_confirmed_too(topology, me, name):
    """When a group is granted, all its locks are held, even with renewal off. `hold_at_least` counts from then."""
    *_, last = names = members(name)
    for options in ({}, {"renew": False}) if me.library in LARGE else ({},):
        with topology.link.holding("LOCK.ACQUIRE", last) as await_reply:
            me.send("acquire_all", names=names, ttl=HOUR, **options)
            await_reply()
            topology.take_away(last)
        me.result()
        assert all(topology.count(each, "holders") for each in names)
        me.release()
        await_free(topology, *names)


@on(LinkedSingle)
def test_a_batch_whose_reply_is_lost_leaves_no_lease(topology, workers, name):
    """An invited waiter or a group leaves no lease behind if it is cancelled or a reply is lost."""

    @at_once(workers, name)
    def _(me, name):
        names = members(name)
        with topology.link.tampering("LOCK.ACQUIRE", names[5], times=1, reply=lost):
            me.acquire_all(names=names, ttl=HOUR)
        assert all(topology.count(each, "holders") for each in names)
        me.release()
        await_free(topology, *names)

        with topology.link.tampering("LOCK.ACQUIRE", names[5], reply=lost), raises(FAILURE):
            me.acquire_all(names=names, ttl=HOUR, hold_at_least=HOUR, wait=0)
        await_free(topology, *names)


@pytest.mark.new_rule
@on(LinkedSingle, only=[library for library in LIBRARIES if library != "threads"])  # nothing cancels Python's threads
def test_a_cancelled_batch_leaves_no_lease(topology, me, name):
    """An invited waiter or a group leaves no lease behind if it is cancelled or a reply is lost."""
    names = members(name)
    with topology.link.holding("LOCK.ACQUIRE", names[5]) as await_reply:
        me.start(operations=[visit(0, names=names, hold_at_least=HOUR)])
        await_reply()
        eventually(lambda: topology.count(names[6], "holders"))
        me.cancel(number=0)
        eventually(me.is_idle)
    assert await_ended(me, 1)[0]["error"].startswith("Cancelled")
    await_free(topology, *names)


@on(Single)
def test_a_batch_that_fails_leaves_no_lease(topology, me, name):
    """A group acquires all of its locks or none, in the UTF-8 byte order of their names."""
    names = members(name)
    wrong = names.pop(5)
    topology.ask("SET", wrong, "data")
    with raises(FAILURE + ("" if me.library == "rust" else r"(?s:.*)\]5")):  # the others name the lock
        me.acquire_all(names=[*names, wrong], ttl=HOUR)
    await_free(topology, *names)


@on(LinkedSingle)
def test_a_batch_does_not_pass_a_local_waiter(topology, me, name):
    """A waiter keeps its queue position, and a non-blocking acquire does not join the queue."""
    names = members(name)
    release = topology.occupy(names[5])
    me.start(operations=[visit(0, name=names[5], ttl=HOUR // 2)])
    topology.await_waiters(names[5], 1)
    with topology.link.tampering("LOCK.ACQUIRE", names[5], HOUR) as sent:
        me.start(operations=[visit(1, names=names)])
        eventually(lambda: topology.count(names[4], "holders"))
        eventually(me.is_idle)
        assert not sent and topology.ask("EXISTS", names[6]) == [0]
    release()
    assert not any("error" in reply for reply in await_ended(me, 2).values())
    await_free(topology, *names)


@on(Single, *FAKES)
def test_overlapping_groups_all_finish(topology, workers, name, tmp_path):
    """A group acquires all of its locks or none, in the UTF-8 byte order of their names."""
    names, journal = [f"{name}{number:02}" for number in range(20)], tmp_path / "journal"
    journal.touch()
    choice, each_has = random.Random(1), 4
    groups = [choice.sample(names, choice.randint(3, 12)) for _ in range(each_has * len(workers))]
    for first, me in zip(range(0, len(groups), each_has), workers.values(), strict=True):
        me.start(operations=[visit(n, journal, names=groups[n], hold=1) for n in range(first, first + each_has)])
    for me in workers.values():
        assert not any("error" in reply for reply in await_ended(me, each_has).values())
    await_free(topology, *names)

    in_use = set()
    for step, number in map(str.split, journal.read_text().splitlines()):
        group = set(groups[int(number)])
        assert step == "leave" or not group & in_use
        in_use ^= group
