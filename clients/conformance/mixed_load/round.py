"""One round of the load: callers in every worker make requests, while a fault happens."""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from topologies import PATIENCE
from worker import Worker

from .plan import Kind, Plan, Request
from .setups import Steps

CALLERS = 6  # in each worker
SECONDS = 5  # that a round lasts at least
TICK = 0.005


@dataclass
class Visit:
    """A request that a worker has been given."""

    number: int
    worker: Worker
    caller: Plan
    request: Request
    began: float = field(default_factory=time.monotonic)
    ended: float | None = None
    is_cancelled: bool = False
    error: str | None = None

    def __str__(self) -> str:
        request = self.request
        mode = "shared group" if request.kind == "group" and request.is_shared else request.kind
        ending = f"wait {request.wait}" if request.cancel_after is None else f"cancel after {request.cancel_after}"
        result = "open" if self.ended is None else f"{self.error or 'done'} after {self.ended - self.began:.3f} s"
        return f"#{self.number} {self.worker}: {mode} of {len(request.names)}, {ending} ms: {result}"

    def must_be_cancelled(self) -> bool:
        after = self.request.cancel_after
        return after is not None and not self.is_cancelled and time.monotonic() >= self.began + after / 1000


class Round:
    """Workers append `enter n` to the journal after the grant of visit n, and `leave n` before its release.

    The order of those lines shows who held a lock together, without any clock.
    """

    def __init__(self, workers: list[Worker], seed: str, journal: Path, patience: float) -> None:
        self.workers, self.journal = workers, journal
        self.visits: list[Visit] = []  # by number
        self._open: dict[int, Visit] = {}
        self._seed, self._patience = seed, patience
        journal.write_text("")

    def run(self, kinds: tuple[Kind, ...], fault: Steps) -> None:
        """The load goes on until its patient requests have ended. If it stopped sooner, nobody could starve."""
        self._start_callers(kinds)
        end = time.monotonic() + SECONDS
        for seconds in fault:
            self._go_on_until(time.monotonic() + seconds)
        self._go_on_until(end)
        patient = [visit for visit in self._open.values() if visit.request.is_patient]
        for _ in self._ticks_until_ended(patient):
            self._replace(self._collect())
        for _ in self._ticks_until_ended(list(self._open.values())):
            self._collect()

    def steps(self) -> list[tuple[str, Visit]]:
        lines = map(str.split, self.journal.read_text().splitlines())
        return [(step, self.visits[int(number)]) for step, number in lines]

    def _start_callers(self, kinds: tuple[Kind, ...]) -> None:
        """Each worker begins with a patient request of every kind."""
        for process, worker in enumerate(self.workers):
            can_cancel = not worker.library.endswith("threads")
            for index in range(CALLERS):
                caller = Plan(f"{self._seed} {process} {index}", kinds, int(1000 * self._patience), can_cancel)
                self._start(worker, caller, [caller.patient_request(kinds[index % len(kinds)])])

    def _go_on_until(self, end: float) -> None:
        while time.monotonic() < end:
            self._tick()
            self._replace(self._collect())

    def _ticks_until_ended(self, visits: list[Visit]) -> Iterator[None]:
        """It gives up on visits that outlast their own deadlines by far."""
        end = time.monotonic() + self._patience + PATIENCE
        while any(visit.ended is None for visit in visits) and time.monotonic() < end:
            self._tick()
            yield

    def _tick(self) -> None:
        time.sleep(TICK)
        for visit in self._open.values():
            if visit.must_be_cancelled():
                visit.is_cancelled = True
                visit.worker.cancel(number=visit.number)

    def _collect(self) -> list[Visit]:
        """Returns the visits that have ended since the last call."""
        for worker in self.workers:
            worker.send("ended")
        ended = []
        for worker in self.workers:
            for reply in worker.result():
                visit = self._open.pop(reply["number"])
                visit.ended, visit.error = time.monotonic(), reply.get("error")
                ended.append(visit)
        return ended

    def _replace(self, ended: list[Visit]) -> None:
        """A caller asks again once all its visits have ended."""
        for visit in ended:
            if not any(other.caller is visit.caller for other in self._open.values()):
                self._start(visit.worker, visit.caller, visit.caller.next_requests())

    def _start(self, worker: Worker, caller: Plan, requests: list[Request]) -> None:
        operations = []
        for request in requests:
            visit = Visit(len(self.visits), worker, caller, request)
            self.visits.append(visit)
            self._open[visit.number] = visit
            arguments = request.arguments() | {"journal": str(self.journal), "label": str(visit.number)}
            operations.append([visit.number, "visit", arguments])
        worker.start(operations=operations)
