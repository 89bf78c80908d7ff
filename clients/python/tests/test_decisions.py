"""The decisions on safety and waiting, from the table that all libraries run. Its `format` explains the fields."""

from __future__ import annotations

import heapq
import json
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf
from typing import Any

import pytest
from servers import ROOT

from lockfence.protocol.attempt import Attempt
from lockfence.protocol.deadline import Deadline
from lockfence.protocol.hold import LEASE_GONE, Hold
from lockfence.protocol.memory import Memory
from lockfence.protocol.messages import NO_ANSWER, Command, Failure, Port, Procedure, Request, Steps, Words, pause
from lockfence.protocol.order import rank
from lockfence.protocol.terms import Mode, Terms

CASES = json.loads((ROOT / "clients/conformance/shared/decisions.json").read_text())["cases"]
KINDS = {b"LOCK.ACQUIRE": "acquire", b"LOCK.EXTEND": "extend", b"FENCE.CHECK": "check", b"LOCK.RELEASE": "release"}
TTL_MS, DELAY_MS, END_MS = 10_000, 10, 30_000
REPLY, TIMER = range(2)  # at the same time, replies come first

Case = dict[str, Any]


def option(words: Words, name: bytes) -> int | None:
    return int(words[words.index(name) + 1]) if name in words else None


class ScriptedServer:
    def __init__(self, case: Case, index: int) -> None:
        self.releases = self.places_taken = 0
        self._grant = case["grants"][index]
        self._loses = case["loses"][index] if "loses" in case else None
        self._frees = (case["frees"][index] or 0) if "frees" in case else 0
        self._rules = [rule for rule in case.get("rules", []) if index in rule["servers"]]
        self._fitted: Counter[int] = Counter()
        self._leases: set[bytes] = set()
        self._places: dict[bytes, float] = {}  # when each owner's place ends

    def answer(self, words: Words, ms: float) -> tuple[object, float]:
        """The reply and its delay, which is infinite for silence."""
        if words[0] == b"LOCK.INFO":
            return Failure.from_reply("NOPERM no permission"), DELAY_MS
        kind = KINDS[words[0]]
        self.releases += kind == "release"
        if self._loses is not None and ms >= self._loses:
            self._leases, self._loses = set(), None
        rule = self._rule_for(kind, words, ms)
        if kind == "acquire":
            reply, blocked = self._acquire(words, rule, ms)
        else:
            reply, blocked = rule["reply"] if "reply" in rule else self._usual(kind, words[2]), 0
        if reply == "silent":
            return None, inf
        return Failure.from_reply(reply) if isinstance(reply, str) else reply, blocked + rule.get("delay", DELAY_MS)

    def _rule_for(self, kind: str, words: Words, ms: float) -> dict[str, Any]:
        for index, rule in enumerate(self._rules):
            fits = rule["request"] == kind and rule.get("from", 0) <= ms < rule.get("until", inf)
            fits = fits and ("above" not in rule or (option(words, b"MINTOKEN") or -1) > rule["above"])
            if fits and ("first" not in rule or self._fitted[index] < rule["first"]):
                self._fitted[index] += 1
                return rule
        return {}

    def _acquire(self, words: Words, rule: dict[str, Any], ms: float) -> tuple[object, float]:
        """The reply, and for how long the request is blocked."""
        owner, has_info = words[2], b"WITHINFO" in words
        wait = (option(words, b"WAIT") or inf) if b"WAIT" in words else 0
        reply = rule.get("reply", self._grant if ms + wait >= self._frees else "held")
        if reply == "held":
            if keep := option(words, b"KEEP"):
                self.places_taken += self._places.get(owner, 0) <= ms
                self._places[owner] = ms + keep
            waiters = rule.get("waiters", 0) + bool(keep)
            info = [b"token", None, b"owner", b"other", b"ttl-ms", 5000, b"waiters", waiters]
            return info if has_info else None, wait
        if isinstance(reply, int):
            self._leases.add(owner)
            reply = [b"token", reply] if has_info else reply
        return reply, 0 if "reply" in rule else max(self._frees - ms, 0)

    def _usual(self, kind: str, owner: bytes) -> object:
        if kind == "check":
            return 1 if self._leases else "FENCED the token is stale"
        had_lease = owner in self._leases
        if kind == "release":
            self._leases.discard(owner)
            self._places.pop(owner, None)
        return int(had_lease)


class World:
    """The servers of a case, and its clock."""

    def __init__(self, case: Case) -> None:
        self.time = 0.0
        self.servers = [ScriptedServer(case, index) for index in range(len(case["grants"]))]
        self._stall = [ms / 1000 for ms in case.get("stalls", [0, 0])]
        self._events: list[tuple[float, int, int, Callable[[], None]]] = []
        self._order = count()
        self._released: set[bytes] = set()

    def note(self, words: Words) -> None:
        if words[0] == b"LOCK.RELEASE":
            self._released.add(words[2])
        elif words[0] == b"LOCK.ACQUIRE" and len(self.servers) > 1:
            assert words[2] not in self._released, "a released owner is used again"

    def at(self, time: float, kind: int, event: Callable[[], None]) -> None:
        time = self._stall[1] if self._stall[0] < time < self._stall[1] else time
        heapq.heappush(self._events, (time, kind, next(self._order), event))

    def run_until(self, ms: float) -> None:
        while self._events and self._events[0][0] <= ms / 1000:
            time, _, _, event = heapq.heappop(self._events)
            self.time = max(self.time, time)
            event()
        self.time = ms / 1000


class Job:
    """A procedure in that world, and its port."""

    def __init__(self, world: World, procedure: Procedure[Any]) -> None:
        self.random = random.Random(1).randbytes
        self._world, self._steps, self._turn = world, procedure(self), 0
        self._step(0)

    def now(self) -> float:
        return self._world.time

    def wall_us(self) -> int:
        return 0

    def send(self, server: int, command: Command) -> Request:
        request = Request()
        request.server, request.is_sent, request.silent_since = server, True, self.now()
        self._world.note(command.words)
        reply, delay = self._world.servers[server].answer(command.words, 1000 * self.now())
        self._world.at(self.now() + delay / 1000, REPLY, partial(self._deliver, request, reply))
        return request

    def abandon(self, request: Request) -> None:
        if request.is_open:
            request.close(NO_ANSWER)

    undo = abandon

    def follow(self, request: Request) -> None:
        pass

    def second_votes(self) -> dict[int, Failure]:
        return {}

    def background(self, procedure: Procedure[None]) -> None:
        Job(self._world, procedure)

    def _deliver(self, request: Request, reply: object) -> None:
        if request.is_open:
            request.close(reply)
            self._world.at(self.now(), TIMER, partial(self._step, self._turn))

    def _step(self, turn: int) -> None:
        if turn == self._turn:
            self._turn += 1
            if (until := next(self._steps, None)) is not None:
                self._world.at(until, TIMER, partial(self._step, self._turn))


class Client:
    def __init__(self, case: Case) -> None:
        self.result: object = None
        self.ended_ms = inf
        self.hold: Hold | None = None
        self._case = case

    def run(self, port: Port) -> Steps[None]:
        case = self._case
        names = sorted((f"s{index}" for index in range(len(case["grants"]))), key=partial(rank, b"lock"))
        terms = Terms(b"lock", TTL_MS, names, Mode(shared=case.get("shared", False)))
        attempt = Attempt(terms, b"me", Deadline(0, case.get("waits", 0) / 1000), Memory())
        while not (grant := (yield from attempt.run(port, may_block="waits" in case))) and not attempt.is_over:
            yield from pause(port, attempt.pause)
        self.ended_ms = round(1000 * port.now())
        if grant is None:
            self.result = "held" if attempt.has_quorum else "unavailable"
            yield from attempt.give_up(port)
            return
        self.result = grant.token
        hold = self.hold = Hold(terms, grant, case.get("renews", True))
        port.background(partial(hold.keep, is_wanted=lambda: True, all_kept=[hold]))
        if "extends" in case:
            at, ttl_ms = case["extends"]
            yield from pause(port, at / 1000 - port.now())
            yield from hold.refresh(port, ttl_ms / 1000)
        if "releases_at" in case:
            yield from pause(port, case["releases_at"] / 1000 - port.now())
            hold.is_kept = False
            yield from hold.release(port)


@pytest.mark.parametrize("case", CASES, ids=[case["name"] for case in CASES])
def test_a_decision(case: Case) -> None:
    world, client = World(case), Client(case)
    Job(world, client.run)
    for moment, is_held in [("held_at", True), ("lost_at", False)]:
        if moment in case:
            world.run_until(case[moment])
            assert client.hold and (client.hold.loss(world.time) is None) == is_held, moment
    world.run_until(END_MS)
    assert client.result == case["result"]
    if "ends" in case:
        assert case["ends"][0] <= client.ended_ms <= case["ends"][1]
    if "places" in case:
        assert sum(server.places_taken for server in world.servers) == case["places"]
    if "released" in case:  # `release` raises for "not held", and does not tell the other two apart
        assert client.hold and (client.hold.loss(0) == LEASE_GONE) == (case["released"] == "not held")
    for server, least in zip(world.servers, case.get("releases", []), strict=False):
        assert server.releases >= least
