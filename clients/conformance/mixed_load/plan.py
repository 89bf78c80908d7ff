"""What callers ask for. A seed determines each caller's requests, but not how they interleave."""

from dataclasses import dataclass
from random import Random
from typing import Literal

from scenario import HOUR

Kind = Literal["writer", "reader", "semaphore", "group"]
Ending = Literal["patient", "deadline", "cancel"]

HOT = ("hot:0", "hot:1", "hot:2")
LIMITS = {"slots:2": 2, "slots:5": 5}
ITEMS = tuple(f"item:{number:03}" for number in range(200))
OCCUPIED = "item:100:occupied"
"""The load itself holds this lock. A forgotten position in its queue delays nobody, so it outlasts the round."""
NAMES = (*HOT, *LIMITS, *ITEMS, OCCUPIED)

LARGEST_GROUP = 60
LARGEST_CROWD = 10
HOLDS = (0, 0, 1, 5, 20)  # ms
DEADLINES = (0, 1, 10, 50, 200, 1000)  # ms
CANCELLATIONS = (0, 5, 20, 50, 100, 400)  # ms


@dataclass(frozen=True)
class Request:
    kind: Kind
    names: tuple[str, ...]
    is_shared: bool
    limit: int | None
    hold: int  # ms
    wait: int | None  # ms
    cancel_after: int | None  # ms
    is_patient: bool
    """It waits so long that it must be granted."""

    def arguments(self) -> dict[str, object]:
        """For a worker's `visit`. No lease expires during a run, so a forgotten one is still there at the end."""
        target = {"names": self.names} if self.kind == "group" else {"name": self.names[0]}
        options = {"shared": self.is_shared, "limit": self.limit, "wait": self.wait, "hold": self.hold, "ttl": HOUR}
        return target | {option: value for option, value in options.items() if value is not None}


class Plan:
    """One caller's requests."""

    def __init__(self, seed: str, kinds: tuple[Kind, ...], patience: int, can_cancel: bool) -> None:
        self._random = Random(seed)
        self._kinds = kinds
        self._patience = patience  # ms
        self._endings: list[Ending] = ["patient", "deadline", "cancel"] if can_cancel else ["patient", "deadline"]

    def patient_request(self, kind: Kind) -> Request:
        return self._request(kind, self._names(kind), "patient")

    def next_requests(self) -> list[Request]:
        """Usually one. A crowd asks for one lock at once, so it fills the process's local queue."""
        random = self._random
        kind = random.choice(self._kinds)
        names = self._names(kind)
        count = random.randint(2, LARGEST_CROWD) if kind != "group" and random.random() < 0.15 else 1
        return [self._request(kind, names, random.choice(self._endings)) for _ in range(count)]

    def _request(self, kind: Kind, names: tuple[str, ...], ending: Ending) -> Request:
        random = self._random
        if ending != "patient" and kind != "semaphore" and random.random() < 0.1:
            names = (*names[1:], OCCUPIED)
        return Request(
            kind=kind,
            names=names,
            is_shared=kind == "reader" or (kind == "group" and random.random() < 0.25),
            limit=LIMITS.get(names[0]),
            hold=random.choice(HOLDS),
            wait={"patient": self._patience, "deadline": random.choice(DEADLINES)}.get(ending),
            cancel_after=random.choice(CANCELLATIONS) if ending == "cancel" else None,
            is_patient=ending == "patient",
        )

    def _names(self, kind: Kind) -> tuple[str, ...]:
        random = self._random
        if kind == "semaphore":
            return (random.choice(list(LIMITS)),)
        if kind != "group":
            return (random.choice(HOT if random.random() < 0.7 else ITEMS),)
        size = random.randint(2, random.choice((6, 20, LARGEST_GROUP)))
        hot = random.sample(HOT, 1) if random.random() < 0.2 else []
        return (*random.sample(ITEMS, size - len(hot)), *hot)
