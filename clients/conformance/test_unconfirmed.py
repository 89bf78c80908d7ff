"""The error UNCONFIRMED: a command has run, but the replicas may not have it. That is like a lost reply."""

import re

import pytest
from linked import LinkedQuorum, LinkedSingle
from scenario import HOUR, UNKNOWN, at_once, await_ended, await_free, let_go, members, on, raises
from servers import eventually
from tampering import unconfirmed
from worker import NODE, PYTHON, SMALL

BRIEFLY = 300  # ms
IN_DOUBT_FOR = {
    **dict.fromkeys(PYTHON, "^ConnectionError.*may or may not have run"),
    **dict.fromkeys(NODE, "^Error.*may or may not have run"),
    "rust": "outcome is unknown.*may or may not have run",
    "go": "^NoQuorum.*may or may not have run",
    **dict.fromkeys(("lettuce", "jedis"), "^NoQuorum.*UNCONFIRMED"),  # Java repeats the server's words
}


@on(LinkedSingle)
def test_an_unconfirmed_write_is_sent_once_and_keeps_its_connection(topology, me, name):
    """With `replica-wait-ms`, a write or transaction that a replica does not confirm may or may not have run."""
    increment = {"words": ["INCR", name + "count"]}
    in_doubt = IN_DOUBT_FOR[me.library]
    me.acquire(name=name, ttl=HOUR)

    def assert_in_doubt(command, request, error=in_doubt, **arguments):
        with topology.link.tampering(command, reply=unconfirmed) as sent, raises(error):
            me.ask(request, **arguments)
        me.call(words=["GET", name + "count"])
        assert [exchange.connection.is_open for exchange in sent] == [True]

    assert_in_doubt("FENCE.ADVANCE", "fence", error="^NoQuorum.*UNCONFIRMED" if me.library == "go" else in_doubt)
    for _ in ("through the lock", "through a fence"):
        assert_in_doubt("FENCE.WRITE", "write", key=name + "data", value="1")
        assert_in_doubt("FENCE.CALL", "call", **increment)
        me.fence()

    with topology.link.tampering("FENCE.CALL", reply=unconfirmed):  # some libraries defer the later ones
        me.start(operations=[[number, "call", increment] for number in range(20)])
        assert all(re.search(in_doubt, reply["error"]) for reply in await_ended(me, 20).values())
    assert me.call(**increment) == 2 + 20 + 1
    assert not me.lost()
    me.release()


@on(LinkedSingle, only=(*PYTHON, *NODE, *SMALL))  # Rust's first request has an owner of its own
def test_an_acquire_asks_again_for_its_unconfirmed_grant(topology, workers, name):
    """After `UNCONFIRMED`, an acquire asks again, or fails with the outage error and leaves no lease."""

    @at_once(workers, name)
    def _(me, name):
        with topology.link.tampering("LOCK.ACQUIRE", name, times=3, reply=unconfirmed) as sent:
            token = me.acquire(name=name, ttl=HOUR)
        owners = {exchange.words[2] for exchange in sent}
        assert (len(sent), len(owners), topology.count(name, "grants")) == (3, 1, 1)
        assert token == topology.count(name, "token") and all(exchange.connection.is_open for exchange in sent)
        me.release()


@on(LinkedSingle, LinkedQuorum)
def test_a_waiter_asks_again_for_its_unconfirmed_grant(topology, workers, name):
    """After `UNCONFIRMED`, an acquire asks again, or fails with the outage error and leaves no lease."""

    @at_once(workers, name)
    def _(me, name):
        release = topology.occupy(name)
        with topology.link.tampering("LOCK.ACQUIRE", name, reply=unconfirmed) as sent:
            me.send("acquire", name=name, ttl=HOUR)
            eventually(lambda: any(b"WAIT" in exchange.words for exchange in sent))
            release()
            eventually(lambda: any(each.reply and unconfirmed(each.reply) != each.reply for each in sent))
        token = me.result()
        if topology.kind == "single":
            assert (token, topology.count(name, "grants")) == (topology.count(name, "token"), 2)
            assert sent[-1].connection.is_open
        me.release()
        await_free(topology, name)


@on(LinkedSingle, LinkedQuorum)
def test_an_acquire_that_gives_up_leaves_no_lease(topology, workers, name):
    """After `UNCONFIRMED`, an acquire asks again, or fails with the outage error and leaves no lease."""

    def gives_up(me, name, error, **options):
        with topology.link.tampering("LOCK.ACQUIRE", name, reply=unconfirmed):
            with raises(error):
                me.acquire(name=name, ttl=HOUR, **options)
            await_free(topology, name)

    @at_once(workers, name)
    def _(me, name):
        gives_up(me, name + "try", f"({UNKNOWN}).*UNCONFIRMED", wait=0)
        gives_up(me, name + "wait", UNKNOWN, wait=BRIEFLY)
        gives_up(me, name + "shared", UNKNOWN, wait=BRIEFLY, shared=True)
        if me.library == "rust":
            gives_up(me, name + "once", UNKNOWN, wait=BRIEFLY, renew=False)


@on(LinkedQuorum)
def test_a_quorum_releases_an_unconfirmed_lease(topology, workers, name):
    """After `UNCONFIRMED`, an acquire asks again, or fails with the outage error and leaves no lease."""

    @at_once(workers, name)
    def _(me, name):
        first, second, _ = topology.primaries
        with (
            topology.link.tampering("LOCK.ACQUIRE", name, server=first, reply=unconfirmed),
            topology.link.tampering("LOCK.EXTEND", name, server=first, reply=unconfirmed),
        ):
            me.acquire(name=name, ttl=HOUR)
            eventually(lambda: topology.count(name, "holders") == len(topology.primaries))
            me.release()
            await_free(topology, name)

        name += "without a majority"
        with (
            topology.link.tampering("LOCK.ACQUIRE", name, server=first, reply=unconfirmed),
            topology.link.tampering("LOCK.ACQUIRE", name, server=second, reply=unconfirmed),
            raises("^NoQuorum.*UNCONFIRMED"),
        ):
            me.acquire(name=name, ttl=HOUR, wait=0)
        await_free(topology, name)


@on(LinkedSingle, LinkedQuorum)
@pytest.mark.parametrize("command", ["LOCK.ACQUIRE", "LOCK.EXTEND"])
def test_a_group_outlasts_unconfirmed_replies_or_leaves_no_lease(topology, workers, name, command):
    """After `UNCONFIRMED`, an acquire asks again, or fails with the outage error and leaves no lease."""

    @at_once(workers, name + command)
    def _(me, name):
        names = members(name)
        member = names[5]
        with topology.link.tampering(command, member, times=2 * len(topology.primaries), reply=unconfirmed) as sent:
            me.acquire_all(names=names, ttl=HOUR)
        assert sent and all(topology.count(each, "holders") for each in names)
        me.release()
        await_free(topology, *names)

        if command == "LOCK.EXTEND" and me.library in NODE:  # it would keep trying for 2 s
            return
        for wait in (0, BRIEFLY) if command == "LOCK.ACQUIRE" else (BRIEFLY,):  # in Rust, a try renews nothing
            names = members(f"{name} {wait} ")
            member = names[5]
            with topology.link.tampering(command, member, reply=unconfirmed), raises(UNKNOWN):
                me.acquire_all(names=names, ttl=HOUR, wait=wait)
            await_free(topology, *names)


@on(LinkedSingle)
def test_an_unconfirmed_renewal_is_repeated(topology, workers, name):
    """A renewal that gets `UNCONFIRMED` does not count, and is repeated."""

    @at_once(workers, name)
    def _(me, name):
        with (
            topology.link.tampering("LOCK.EXTEND", name) as sent,
            topology.link.tampering("LOCK.EXTEND", name, times=1, reply=unconfirmed),
            topology.link.tampering("LOCK.EXTEND", name + "short", reply=unconfirmed),
        ):
            me.start(operations=[[0, "keep", {"number": 0, "name": name, "ttl": 6000}]])
            me.acquire(name=name + "short", ttl=1000)
            eventually(me.lost)
            let_go(me)
            await_free(topology, name + "short")
            eventually(lambda: len(sent) > 1)
        assert "error" not in await_ended(me, 1)[0]
        me.release_kept(number=0)
