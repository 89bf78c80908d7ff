"""Answers that come at the wrong moment, from scripted servers."""

from math import inf

import pytest
from test_decisions import Job, World
from test_protocol import HANGS, ONE, THREE, Port

from lockfence.protocol.hold import LEASE_GONE, Hold
from lockfence.protocol.info import read_info
from lockfence.protocol.messages import NO_ANSWER, Failure
from lockfence.protocol.terms import Grant

GONE = {b"FENCE.CHECK": Failure.from_reply("FENCED no such lock"), b"LOCK.EXTEND": 0}
HELD = [b"state", b"held", b"owner", b"me/1", b"token", 7, b"mode", b"exclusive", b"limit", None]
HELD += [b"holders", 1, b"waiters", 0, b"ttl-ms", 1000, b"held-ms", 0]


def world_of(*answers):
    """Each server is a function of the request's words and time, which returns the reply and its delay in ms."""
    world = World({"grants": answers})
    for server, answer in zip(world.servers, answers, strict=True):
        server.answer = answer
    return world


def start(world, procedure):
    """The list gets the result, and its time in seconds."""
    ended = []

    def run(port):
        ended.extend([(yield from procedure(port)), port.now()])

    Job(world, run)
    return ended


def hold_on(terms, renews=True):
    return Hold(terms, Grant(b"me/1", 7, 0, dict.fromkeys(terms.servers, 7), set(terms.servers)), renews)


@pytest.mark.parametrize("terms", [ONE, THREE], ids=["one", "three"])
@pytest.mark.parametrize("command", GONE)
def test_an_answer_from_before_the_last_renewal_is_no_evidence_but_the_next_is(terms, command):
    def answer(words, ms):
        if words[0] == command and ms < 7000:
            return GONE[command], 15_000 - ms
        return 1 if ms < 20_000 else GONE[words[0]], 10

    world, hold = world_of(*[answer] * len(terms.servers)), hold_on(terms)
    ended = start(world, lambda port: hold.keep(port, lambda: True, [hold]))
    world.run_until(21_000)
    assert hold.loss(world.time) == LEASE_GONE and ended[1] >= 20


@pytest.mark.parametrize("seconds", [None, 30], ids=["owned", "extend"])
@pytest.mark.parametrize(("asked_at", "renewed_at", "loss"), [(100, 200, None), (200, 100, LEASE_GONE)])
def test_only_a_renewal_that_was_sent_later_outdates_the_answer_to_a_call(seconds, asked_at, renewed_at, loss):
    world = world_of(lambda words, ms: (GONE[words[0]], 900) if round(ms) == asked_at else (1, 300))
    hold, calls = hold_on(ONE, renews=False), []
    for ms, ttl in sorted([(asked_at, seconds), (renewed_at, 30)]):
        world.run_until(ms)
        calls.append(start(world, lambda port, ttl=ttl: hold.refresh(port, ttl)))
    world.run_until(2000)
    assert hold.loss(world.time) == loss
    assert loss or [failures for failures, _ in calls] == [{}, {}]


def info_beside(third, granted_at=inf):
    """The first server has the lease, and the second gets it at that time."""
    world = world_of(lambda *_: (HELD, 1), lambda _, ms: (HELD if ms >= granted_at else None, 1), lambda *_: third)
    ended = start(world, lambda port: read_info(port, THREE))
    world.run_until(5000)
    return ended


@pytest.mark.parametrize("delay", [1, inf], ids=["down", "hung"])
def test_info_asks_again_until_the_answers_agree_or_its_time_is_up(delay):
    info, seconds = info_beside((NO_ANSWER, delay), granted_at=100)
    assert info.holder == "me" and seconds < 0.15
    failures, seconds = info_beside((NO_ANSWER, delay))
    assert failures == {2: NO_ANSWER} and 1 <= seconds < 1.1


@pytest.mark.parametrize("reply", [HELD, None])
def test_a_slow_server_decides_info(reply):
    info, seconds = info_beside((reply, 800))
    assert (info and info.holder) == (reply and "me") and seconds < 0.9


def test_a_stall_of_the_process_does_not_use_up_the_time_of_info():
    port = Port(lambda server, _: [HELD, HELD if port.time > began + 2.1 else None, HANGS][server])
    began, steps = port.time, read_info(port, THREE)
    while port.time < began + 0.5:
        port.time = next(steps)
    port.time = began + 2
    assert port.run(steps).holder == "me"


def test_info_keeps_the_answer_of_a_server_that_hangs_at_a_later_question():
    world = world_of(lambda _, ms: (HELD, 1 if ms < 400 else inf), lambda *_: (None, 1), lambda *_: (HELD, 800))
    ended = start(world, lambda port: read_info(port, THREE))
    world.run_until(5000)
    assert ended[0].holder == "me"
