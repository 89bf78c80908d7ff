"""The protocol against scripted servers, on a clock of its own; and the wire format."""

import random
from functools import partial
from itertools import pairwise
from math import inf

import pytest

from lockfence.protocol.attempt import Attempt
from lockfence.protocol.deadline import Deadline
from lockfence.protocol.hold import Hold
from lockfence.protocol.memory import Memory
from lockfence.protocol.messages import NO_ANSWER, Failure, Request
from lockfence.protocol.order import rank
from lockfence.protocol.place import Place
from lockfence.protocol.release import release_later
from lockfence.protocol.terms import Grant, Terms
from lockfence.transport.resp import Parser

NAMES = ("a:1/0", "b:2/0", "c:3/0")
THREE, ONE = Terms(b"lock", 30_000, NAMES), Terms(b"lock", 30_000, NAMES[:1])
HANGS = object()
TOO_FAR = Failure.from_reply("ERR MINTOKEN 1 is too far ahead")
QUARANTINE = Failure.from_reply("QUARANTINE this server grants no locks for another 9000 ms")


class Port:
    def __init__(self, answer):
        self.answer, self.time, self.sent = answer, 1000.0, []
        self.abandoned = []
        self.random = random.Random(1).randbytes

    def now(self):
        self.time += 1e-9
        return self.time

    def wall_us(self):
        return 0

    def send(self, server, command):
        request = Request()
        request.server, request.is_sent, request.silent_since = server, True, self.time
        self.sent.append((server, command.words[0]))
        if (reply := self.answer(server, command.words)) is not HANGS:
            request.close(reply)
        return request

    def abandon(self, request):
        if request.is_open:
            self.abandoned.append(self.time)
            request.close(NO_ANSWER)

    undo = abandon

    def follow(self, request):
        pass

    def second_votes(self):
        return {}

    def background(self, procedure):
        pass

    def run(self, steps):
        try:
            for _ in range(1000):
                self.time = next(steps)
        except StopIteration as stop:
            return stop.value
        pytest.fail("it does not end")


def try_once(answer, terms=THREE):
    port = Port(lambda server, words: 1 if words[0] == b"LOCK.RELEASE" else answer(server, words))
    attempt = Attempt(terms, b"me", Deadline(port.time, port.time), Memory())
    return port.run(attempt.run(port, may_block=False)), attempt, port


@pytest.mark.parametrize(
    ("tokens", "expected"),
    [([5, 5, 5], 5), ([1, 5, 9], 5), ([1, 5, None], 5), ([1, 30, 32], 32), ([30, 41, 52], 41), ([1, 30, None], None)],
)
def test_the_token_of_a_round(tokens, expected):
    """Each server refuses a token that is more than 10 above its own."""

    def answer(server, words):
        if tokens[server] is None:
            return HANGS
        if words[0] == b"LOCK.ACQUIRE":
            return [b"token", tokens[server]]
        return TOO_FAR if int(words[-1]) > tokens[server] + 10 else 1

    grant, attempt, _ = try_once(answer)
    assert (grant and grant.token) == expected and attempt.has_quorum == bool(expected)


def test_a_higher_token_does_not_count():
    """The lowest server loses its lease during the round. The highest may have given the middle token to a rival."""
    grant, _, _ = try_once(lambda server, words: [b"token", server + 1] if words[0] == b"LOCK.ACQUIRE" else 0)
    assert grant is None


@pytest.mark.parametrize(("third_limit", "expected"), [(40, 40), (60, None)])
def test_a_higher_token_does_not_count_while_a_lower_server_could_give_the_token_to_a_rival(third_limit, expected):
    """If the third server reaches 60, the choice falls on 50. The fourth has 40, and has refused only 60."""
    tokens, limits = [10, 20, 30, 40, 50, 60, 70], [15, 25, third_limit, 55, 55, 65, 75]

    def answer(server, words):
        if words[0] == b"LOCK.ACQUIRE":
            return [b"token", tokens[server]]
        return TOO_FAR if int(words[-1]) > limits[server] else 1

    grant, _, _ = try_once(answer, Terms(b"lock", 30_000, list("abcdefg")))
    assert (grant and grant.token) == expected


@pytest.mark.parametrize("third", [HANGS, Failure.from_reply("NOPERM no"), [b"token", 1]])
def test_held_at_a_majority_is_held(third):
    grant, attempt, _ = try_once(lambda server, words: third if server == 2 else [b"waiters", 0])
    assert grant is None and attempt.has_quorum


def test_a_majority_does_not_overtake_the_queue():
    grant, _, port = try_once(lambda server, words: [b"waiters", 1] if server == 1 else [b"token", 7])
    assert grant is None and port.sent[3:] == [(0, b"LOCK.RELEASE"), (2, b"LOCK.RELEASE")]


def test_a_try_that_a_rival_has_just_beaten_waits_a_moment_for_the_queue_server():
    """The rival gives way if that server has granted. If both gave up, a cron job would run on no host."""
    first = min(THREE.servers, key=lambda server: rank(b"lock", NAMES[server]))
    grant, attempt, port = try_once(lambda server, words: HANGS if server == first else [b"waiters", 0])
    assert grant is None and attempt.has_quorum and 0.05 <= port.abandoned[0] - attempt.deadline.started < 0.1


@pytest.mark.parametrize(("waited", "requests"), [(1, 1), (20, 2)])
def test_only_a_long_wait_needs_a_second_request(waited, requests):
    def answer(server, words):
        port.time += waited if b"KEEP" in words else 0
        return 7 if b"KEEP" in words else [b"token", 7]

    port = Port(answer)
    grant = port.run(Attempt(ONE, b"me", Deadline(port.time, inf), Memory()).run(port, may_block=True))
    assert len(port.sent) == requests and grant.sent == pytest.approx(1000 if requests == 1 else 1000 + waited)


@pytest.mark.parametrize("refusing", [1, 3])
def test_a_quorums_wait_that_times_out_calls_no_free_lock_held(refusing):
    """The lock becomes free during the last request, but its queue server grants nothing."""
    queued_at = []

    def answer(server, words):
        if words[0] == b"LOCK.RELEASE":
            return 1
        if b"WAIT" in words:
            queued_at.append(server)
            port.time += 0.5
            return [b"owner", None, b"waiters", 1]
        if not queued_at:
            return [b"owner", b"holder", b"waiters", 0]
        return QUARANTINE if refusing == 3 or server in queued_at else [b"token", 7]

    port = Port(answer)
    attempt = Attempt(THREE, b"me", Deadline(port.time, port.time + 0.5), Memory())
    grant = port.run(attempt.run(port, may_block=True))
    assert grant.token == 7 if refusing == 1 else attempt.is_over and not attempt.has_quorum


@pytest.mark.parametrize("early", [0, 0.0005])
@pytest.mark.parametrize(("reply", "failures"), [(QUARANTINE, {0: QUARANTINE}), ([b"waiters", 0], {})])
def test_a_wait_that_times_out_tells_a_quarantine_from_a_holder(reply, failures, early):
    def answer(server, words):
        if b"WAIT" not in words:
            return None if b"KEEP" in words else reply
        port.time += int(words[words.index(b"WAIT") + 1]) / 1000 - early
        return None

    port = Port(answer)
    attempt = Attempt(ONE, b"me", Deadline(port.time, port.time + 0.5), Memory())
    assert port.run(attempt.run(port, may_block=True)) is None
    assert (attempt.failures, attempt.is_over) == (failures, True)


@pytest.mark.parametrize(
    ("ttls", "is_stray"), [([2500, 1500], True), ([2000, 2900, 2100], True), ([2900, 2200, 2800, 2101], False)]
)
def test_a_lease_that_a_majority_denies_is_stray_only_if_it_runs_down(ttls, is_stray):
    """A majority also denies a head that has not won yet, but each of its rounds renews the lease."""
    left = iter(ttls)

    def answer(server, words):
        if words[0] == b"LOCK.ACQUIRE":
            return [b"owner", b"ghost", b"ttl-ms", next(left), b"waiters", 1]
        return [b"state", b"held", b"owner", b"ghost", b"holders", 1] if server == 0 else [b"state", b"free"]

    port = Port(answer)
    place = Place(THREE, b"me/1", 0, Deadline(port.time, inf))
    for _ in ttls:
        assert place.stray_owner is None
        port.time += 1
        port.run(place.wait(port, may_block=False))
    assert place.stray_owner == (b"ghost" if is_stray else None)


def test_a_waiter_sends_one_short_request_at_a_time():
    asked = []

    def answer(server, words):
        asked.append(words[4:])
        port.time += 1 if len(asked) < 3 else 0.5
        return None if len(asked) < 3 else 7

    port = Port(answer)
    grant = port.run(Attempt(ONE, b"me", Deadline(port.time, inf), Memory()).run(port, may_block=True))
    assert grant.token == 7 and grant.sent == pytest.approx(1002)
    assert asked == [(b"KEEP", b"4000"), *[(b"WAIT", b"1000", b"KEEP", b"4000")] * 2]


def test_a_lock_that_was_just_busy_gets_no_first_try():
    def answer(server, words):
        blocking.append(b"WAIT" in words)
        return 7 if b"WAIT" in words else None

    port, memory, blocking = Port(answer), Memory(), []
    for pause in (0, 0.5, 0.6):
        port.time += pause
        assert port.run(Attempt(ONE, b"me", Deadline(port.time, inf), memory).run(port, may_block=True))
    assert blocking == [False, True, True, False, True]


def test_a_far_server_is_heard_if_the_near_ones_cannot_agree():
    """The first server has restarted, and its tokens are out of the others' reach."""

    def answer(server, words):
        if words[0] == b"LOCK.EXTEND":
            return TOO_FAR
        is_left_out = server == 2 and port.sent.count((2, b"LOCK.ACQUIRE")) == 1
        return HANGS if is_left_out else [b"token", 7 if server else 99]

    port = Port(answer)
    attempt = Attempt(THREE, b"me", Deadline(port.time, port.time), Memory())
    assert port.run(attempt.run(port, may_block=False)).token == 7


@pytest.mark.parametrize("own", [0, 1])
def test_with_the_last_server_down_two_queues_merge_at_the_earlier_server(own):
    """If each head moved to the other's server, the queues would swap forever."""
    order = sorted(THREE.servers, key=lambda server: rank(b"lock", NAMES[server]))
    queued_at, rounds = [], []

    def answer(server, words):
        if words[0] == b"LOCK.RELEASE":
            return 1
        if b"WAIT" in words:
            if server != order[own] and port.sent.count((server, b"LOCK.RELEASE")) == 0:
                return [b"waiters", 2]  # the head's wait at the next server
            queued_at.append(server)
            return 7 if len(queued_at) == 1 else NO_ANSWER
        if server == order[own]:
            rounds.append(port.time)
            return [b"token", 7]
        return NO_ANSWER if server == order[2] else [b"waiters", 2]

    port, memory = Port(answer), Memory()
    memory.note_queue(THREE.name, order[own], port.time, late=[])
    attempt = Attempt(THREE, b"me", Deadline(port.time, inf), memory)
    for _ in range(2):
        assert port.run(attempt.run(port, may_block=True)) is None
    assert queued_at == [order[own], order[0]]
    assert (len(rounds) == 1) == (own == 1)


def kept(port):
    hold = Hold(THREE, Grant(b"me/1", 7, 1000.0, dict.fromkeys(range(3), 7), {0, 1, 2}), renews=True)
    port.run(hold.keep(port, lambda: port.time < 1100, [hold]))
    return hold.loss(port.time)


@pytest.mark.parametrize("ttl", [0.3, 2.4, 4.7, 30, 600])
@pytest.mark.parametrize("may_check", [True, False])
def test_renewals_and_the_checks_between_them(ttl, may_check):
    asked, renewed = [1000.0], [1000.0]

    def answer(server, words):
        asked.append(port.time)
        if words[0] == b"LOCK.EXTEND":
            renewed.append(port.time)
        elif not may_check:
            return Failure.from_reply("NOPERM no")
        return 1

    port = Port(answer)
    hold = Hold(Terms(b"lock", round(1000 * ttl), NAMES[:1]), Grant(b"me/1", 7, 1000.0, {0: 7}, {0}), renews=True)
    port.run(hold.keep(port, lambda: len(renewed) < 4, [hold]))
    assert len(renewed) == 4
    assert all(later - earlier < 1 for earlier, later in pairwise(asked)) if may_check else len(asked) <= 5
    gaps = [later - earlier for earlier, later in pairwise(renewed)]
    assert all(0.14 * ttl < gap < 0.34 * ttl for gap in gaps)


@pytest.mark.parametrize(("second_loss", "survives"), [(2, False), (3, False), (4, True)])
def test_a_server_counts_again_only_after_a_renewal_without_it(second_loss, survives):
    """Server 0 loses the lease at the first renewal and grants it again at the second. Then server 1 loses it."""

    def answer(server, words):
        renewal = sum(asked == server for asked, _ in port.sent)
        return (
            [b"token", 9] if words[0] == b"LOCK.ACQUIRE" else int((server, renewal) not in [(0, 1), (1, second_loss)])
        )

    port = Port(answer)
    assert (kept(port) is None) == survives


@pytest.mark.parametrize(("silent_at", "is_needed"), [(1, True), (3, True), (4, False)])
def test_an_extension_gives_a_server_that_it_needs_its_full_time(silent_at, is_needed):
    """Server 0 loses the lease at the first extension, grants it again at the second, and counts after the third."""

    def answer(server, words):
        extension = sum(asked == server for asked, _ in port.sent)
        if (server, extension) == (2, silent_at):
            return HANGS
        return [b"token", 9] if words[0] == b"LOCK.ACQUIRE" else int((server, extension) != (0, 1))

    port = Port(answer)
    hold = Hold(THREE, Grant(b"me/1", 7, 1000.0, dict.fromkeys(range(3), 7), {0, 1, 2}), renews=True)
    for _ in range(silent_at):
        failed = port.run(hold.refresh(port, 30))
    assert failed == ({2: NO_ANSWER} if is_needed else {})
    assert (port.abandoned[0] >= 1000 + THREE.timeout) == is_needed


@pytest.mark.parametrize("ending", [Hold.release, partial(Hold.linger, until=1010)])
@pytest.mark.parametrize("is_broken", [False, True])
def test_the_end_of_a_hold_reaches_a_server_whose_grant_is_unread(ending, is_broken):
    """A refresh has asked server 2 for the lease. That server's silence must not hide a loss at server 0."""
    port = Port(lambda server, words: HANGS if server == 2 else 1)
    hold = Hold(THREE, Grant(b"me/1", 7, 1000.0, {0: 7, 1: 7}, {0, 1}), renews=True)
    assert not port.run(hold.refresh(port, None)) and (2, b"LOCK.ACQUIRE") in port.sent
    port = Port(lambda server, words: [int(not is_broken), 1, HANGS][server])
    port.run(ending(hold, port))
    assert {server for server, _ in port.sent} == {0, 1, 2}
    assert bool(hold.loss(port.time)) == is_broken and not hold.unreleased


def test_the_pause_after_a_failed_renewal_is_at_most_a_quarter_of_the_lease_that_is_left():
    asked = []

    def answer(server, words):
        asked.append(port.time)
        return NO_ANSWER

    port = Port(answer)
    hold = Hold(ONE, Grant(b"me/1", 7, 1000.0, {0: 7}, {0}), renews=True)
    port.time = hold.valid_until - 0.6
    port.run(hold.keep(port, lambda: len(asked) < 4, [hold]))
    assert len(asked) == 4
    assert all(later - earlier <= (hold.valid_until - earlier) / 4 + 1e-6 for earlier, later in pairwise(asked))


@pytest.mark.parametrize("is_in_line", [True, False])
def test_a_request_is_not_repeated_while_the_server_answers_those_before_it(is_in_line, monkeypatch):
    monkeypatch.setattr(Request, "is_in_line", is_in_line)
    port = Port(lambda server, words: HANGS)
    hold = Hold(ONE, Grant(b"me/1", 7, 1000.0, {0: 7}, {0}), renews=True)
    port.run(hold.keep(port, lambda: port.time < 1010, [hold]))
    assert (len(port.sent) == 1) == is_in_line


def test_who_is_blamed_for_an_expiry():
    port = Port(lambda server, words: 1 if server == 0 else HANGS)
    assert "b:2/0: no answer" in kept(port) and 1029 < port.time < 1030
    port = Port(lambda server, words: 1)
    port.time += 31
    assert "stalled" in kept(port) and not port.sent


@pytest.mark.parametrize(("to_acquire", "why"), [([b"token", 9], "too late"), (QUARANTINE, "QUARANTINE")])
def test_an_expiry_beside_a_server_that_does_not_count_names_both_servers(to_acquire, why):
    """Server 2 lacked the lease when server 1 stopped. Its new lease can never count."""

    def answer(server, words):
        if server == 1:
            return NO_ANSWER
        return to_acquire if words[0] == b"LOCK.ACQUIRE" else 1

    port = Port(answer)
    hold = Hold(THREE, Grant(b"me/1", 7, 1000.0, {0: 7, 1: 7}, {0, 1}), renews=True)
    port.run(hold.keep(port, lambda: port.time < 1100, [hold]))
    loss = hold.loss(port.time)
    assert "b:2/0: no answer" in loss and why in loss.partition("c:3/0")[2]
    assert "stalled" not in loss and "a:1/0" not in loss


def test_replies_in_pieces_of_any_size():
    wire = b":1\r\n$4\r\na\r\nb\r\n>1\r\n+push\r\n%1\r\n+k\r\n*3\r\n_\r\n*0\r\n$0\r\n\r\n$-1\r\n-FENCED late\r\n"
    for size in range(1, len(wire) + 1):
        parser = Parser()
        replies = [reply for start in range(0, len(wire), size) for reply in parser.feed(wire[start : start + size])]
        assert replies == [1, b"a\r\nb", [b"k", [None, [], b""]], None, Failure.from_reply("FENCED late")]


def test_the_order_of_servers_stays_that_of_the_other_libraries():
    assert [rank(b"lock", name) for name in NAMES[:2]] == [0x7B9C1016A2C4C6B6, 0xCB5E039A93F2E030]


def test_a_release_that_overtakes_its_acquire_at_a_stalled_server_is_repeated():
    replies = iter([0, 1])
    port = Port(lambda server, words: next(replies))
    port.run(release_later(port, THREE, b"me/1", [2]))
    assert port.sent == [(2, b"LOCK.RELEASE")] * 2
