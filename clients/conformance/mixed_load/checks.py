"""What must be true of the visits of a round."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from worker import Worker

from .round import Round, Visit


@dataclass(frozen=True)
class Finding:
    kind: Literal["overlap", "hang", "starvation", "events", "lease", "position", "late acquire"]
    name: str  # of a lock
    text: str


def overlaps(round_: Round) -> Iterator[Finding]:
    """Holders of a lock are all readers, or no more than its limit."""
    inside: dict[str, dict[int, Visit]] = defaultdict(dict)
    for step, visit in round_.steps():
        for name in visit.request.names:
            holders = inside[name]
            if step == "leave":
                del holders[visit.number]
                continue
            holders[visit.number] = visit
            are_readers = all(holder.request.is_shared for holder in holders.values())
            if not are_readers and len(holders) > (visit.request.limit or 1):
                yield Finding("overlap", name, "held together by " + " and ".join(map(str, holders.values())))


def lack_of_progress(round_: Round) -> Iterator[Finding]:
    """Every visit ends, and every patient one is granted."""
    entered = {visit.number for _, visit in round_.steps()}
    for visit in round_.visits:
        if visit.ended is None:
            yield Finding("hang", min(visit.request.names), str(visit))
        elif visit.request.is_patient and visit.number not in entered:
            yield Finding("starvation", min(visit.request.names), str(visit))


def wrong_events(round_: Round, worker: Worker) -> Iterator[Finding]:
    """Each granted wait has one hold event. A visit that was cancelled at its grant may not have entered."""
    granted: Counter[tuple[str, ...]] = Counter()
    holds: Counter[tuple[str, ...]] = Counter()
    for event in worker.events():
        if event["phase"] == "hold":
            holds[tuple(event["names"])] += 1
        elif event["outcome"] == "granted":
            granted[tuple(event["names"])] += 1
    visits = [visit for step, visit in round_.steps() if step == "enter" and visit.worker is worker]
    entered = Counter(tuple(sorted(visit.request.names)) for visit in visits)
    for names in granted | holds | entered:
        if not entered[names] <= granted[names] == holds[names]:
            counts = f"{entered[names]} visits, {granted[names]} granted waits and {holds[names]} holds"
            yield Finding("events", names[0], f"{worker} has {counts} of {' '.join(names)}")
