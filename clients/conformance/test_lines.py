"""Readers and a semaphore's waiters that are in line in one process, where a grant invites them to ask together."""

import itertools
import time

import pytest
from line import READER, Line, caller_of, is_invited, ttl_of
from linked import LinkedSingle
from scenario import HOUR, at_once, await_ended, on
from servers import eventually
from tampering import lost, rejected, unconfirmed
from worker import NODE, PYTHON, SMALL

EARLY = 12  # readers
SLOT = {"limit": 50}
MODES = {"readers": READER, "semaphore": SLOT}


def queue_writer(topology, name):
    """Asks for the lock as another process. Returns the token, if it is granted."""
    return topology.ask("LOCK.ACQUIRE", name, "writer", HOUR, "KEEP", 60_000)[0]


@on(LinkedSingle)
@pytest.mark.parametrize(
    ("mode", "other"), [(READER, {}), (SLOT, {}), (SLOT, {"limit": 2})], ids=["readers", "slots", "limits"]
)
def test_waiters_pass_no_local_waiter_of_another_kind(topology, workers, name, mode, other):
    """Readers and a semaphore's waiters never pass a writer that is ahead of them locally or at the server."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        early, middle, late = line.join(mode, 8), line.join(other), line.join(mode, 3)
        parts = [[0], early, middle + late] if "limit" in other else [[0], early, middle, late]
        line.advance()
        for earlier, later in itertools.pairwise(parts):
            topology.await_waiters(name, 1)
            assert topology.count(name, "holders") == len(earlier)
            line.release(earlier)
            line.expect(later)
        line.finish(parts[-1])


@on(LinkedSingle, only=(*PYTHON, *NODE))  # the others begin with more invitations
def test_readers_behind_a_remote_writer_cause_few_refusals(topology, workers, name):
    """Readers and a semaphore's waiters never pass a writer that is ahead of them locally or at the server."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        head = line.join(READER)
        line.advance()
        assert not queue_writer(topology, name)
        late = line.join(READER, 20)
        with topology.link.tampering("LOCK.ACQUIRE", name) as sent:
            line.release([0])
            line.expect(head)
            topology.await_waiters(name, 2)
        assert sum(map(is_invited, sent)) <= (2 if me.library in NODE else 3)
        line.release(head)
        assert queue_writer(topology, name)
        topology.ask("LOCK.RELEASE", name, "writer")
        line.expect(late)
        line.finish(late)


@on(LinkedSingle)
def test_readers_pass_only_a_later_writer(topology, workers, name):
    """Readers pass a writer that came after them, and report no wait if nobody was ahead of them."""

    def with_a_lead(words):
        """A request's time in transit counts against its reader."""
        at = words.index(b"WAITED") + 1
        is_early = int(words[3]) >= ttl_of(EARLY)
        return [*words[:at], b"%d" % (int(words[at]) + 60_000 * is_early), *words[at + 1 :]]

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        early = line.join(READER, EARLY)
        line.advance()
        assert not queue_writer(topology, name)
        late = line.join(READER, 3)
        with topology.link.tampering("LOCK.ACQUIRE", name, "WAITED", request=with_a_lead):
            line.release([0])
            line.expect(early)
            topology.await_waiters(name, 2)
        assert topology.count(name, "holders") == len(early)
        line.release(early)
        topology.ask("LOCK.RELEASE", name, "writer")
        line.expect(late)
        line.finish(late)


@on(LinkedSingle)
def test_a_lone_reader_reports_no_wait(topology, me, name):
    """Readers pass a writer that came after them, and report no wait if nobody was ahead of them."""
    with topology.link.tampering("LOCK.ACQUIRE", name) as sent:
        me.acquire(name=name, **READER)
        me.release()
    assert sent and not any(b"WAITED" in exchange.words for exchange in sent)


@on(LinkedSingle, only=(*PYTHON, *NODE, *SMALL))  # Rust's first waiter also tries without queueing
def test_only_the_first_waiter_asks_for_a_full_semaphore(topology, workers, name):
    """A semaphore's waiters keep their slots only in order, and only a process's first waiter asks for a full one."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        holders, waiters = line.join({"limit": 3}, 3), line.join_in_order({"limit": 3}, 6)
        line.advance()
        line.release([0])
        line.expect(holders)
        began = time.monotonic()
        with topology.link.tampering("LOCK.ACQUIRE", name) as sent:
            for waiter in waiters:
                topology.await_waiters(name, 1)
                line.release([holders.pop(0)])
                line.expect([waiter])
                holders.append(waiter)
        callers = [caller_of(exchange) for exchange in sent]
        assert callers == sorted(callers) and not any(map(is_invited, sent))
        assert len(sent) <= 2 * (len(waiters) + 1 + time.monotonic() - began), "a wait is repeated only once a second"
        assert topology.count(name, "grants") == 1 + line.length, "a slot was given back"
        line.finish(holders)


@on(LinkedSingle)
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("fault", [lost, unconfirmed])
def test_an_invited_waiter_without_a_reply_leaves_no_lease(topology, workers, name, mode, fault):
    """An invited waiter or a group leaves no lease behind if it is cancelled or a reply is lost."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        waiters = line.join_in_order(MODES[mode], 5)
        line.advance()
        with topology.link.tampering("LOCK.ACQUIRE", name, ttl_of(4), times=1, reply=fault):
            line.release([0])
            line.expect(waiters)
        eventually(lambda: topology.count(name, "holders") == len(waiters))
        line.finish(waiters)


@on(LinkedSingle, only=("asyncio", *NODE, "rust", "go"))  # in Java, the grant can win over an interrupt
@pytest.mark.parametrize("mode", MODES)
def test_an_invited_waiter_that_is_cancelled_leaves_no_lease(topology, workers, name, mode):
    """An invited waiter or a group leaves no lease behind if it is cancelled or a reply is lost."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        waiters = line.join_in_order(MODES[mode], 5)
        line.advance()
        with topology.link.holding("LOCK.ACQUIRE", name, ttl_of(4)) as await_reply:
            line.release([0])
            await_reply()
            me.cancel(number=4)
            eventually(me.is_idle)
        replies = await_ended(me, len(waiters))
        assert {number: reply["error"][:9] for number, reply in replies.items() if "error" in reply} == {4: "Cancelled"}
        line.finish([1, 2, 3, 5])


def without_room(words):
    """The server refuses this request, as if rivals had just taken all slots."""
    at = words.index(b"LIMIT") + 1
    return [*words[:at], b"1", *words[at + 1 :]]


@on(LinkedSingle)
@pytest.mark.parametrize("fault", [without_room, rejected])
def test_later_waiters_give_their_slots_back(topology, workers, name, fault):
    """A semaphore's waiters keep their slots only in order, and only a process's first waiter asks for a full one."""

    @at_once(workers, name)
    def _(me, name):
        line = Line(topology, me, name)
        early, slow, late = line.join(SLOT, 2), line.join(SLOT), line.join(SLOT | {"hold_at_least": HOUR // 2}, 2)
        line.advance()
        me.events()
        with topology.link.tampering("LOCK.ACQUIRE", name, ttl_of(*slow), request=fault) as sent:
            line.release([0])
            eventually(lambda: len(sent) > 1 and topology.count(name, "holders") == len(early))
            line.expect(early)
            assert sorted(event["outcome"] for event in me.events()) == ["granted", "granted", "released"]
        line.release(early)
        line.expect(slow + late)
        assert line.tokens[slow[0]] < min(line.tokens[number] for number in late)
        line.release(slow + late)
