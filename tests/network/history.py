"""What clients asked for and were told, and the part of it that the checker must be able to explain."""

import json
import math
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bounds import FOLLOW_WITHIN
from clients import WITH_TRANSPORT
from worker import TARGET

RESULTS = TARGET / "network"
NEVER = 2**62  # in µs
CLAIMS = ("acquire", "advance", "hold")


@dataclass
class Operation:
    """checker/model.go has the kinds. `id` is the value of a write, and the entry of an append."""

    id: int
    library: str
    kind: str
    call: float
    end: float = math.inf
    error: str | None = None
    token: int = 0
    asked_for_lock: float = 0
    value: int | None = None
    length: int = 0

    def is_rejected(self) -> bool:
        return self.error is not None and self.error.startswith(("Fenced", "LockLost"))


@dataclass
class Failover:
    """From `began` on, the old primary's replicas may lack what it acknowledged."""

    began: float
    promoted: float
    demoted: float

    def may_undo(self, operation: Operation) -> bool:
        """A driver on its own may stay with the old primary for as long as that accepts writes."""
        left = self.promoted + FOLLOW_WITHIN if operation.library in WITH_TRANSPORT else self.demoted
        since = operation.asked_for_lock if operation.kind in CLAIMS else operation.call
        return since <= left and operation.end >= self.began


@dataclass
class History:
    operations: list[Operation]
    log: list[int]  # the data at the end
    register: int

    def lost_appends(self) -> list[Operation]:
        kept = set(self.log)
        return [op for op in self.operations if op.kind == "append" and not op.error and op.id not in kept]

    def last_loss(self, library: str, failovers: Sequence[Failover]) -> float:
        """The most seconds from a promotion to a transaction that the old primary still acknowledged."""
        calls = [op.call for op in self.lost_appends() if op.library == library]
        delays = [call - each.promoted for call in calls for each in failovers if call < each.demoted]
        return max([0, *delays])

    def rejected_writes(self) -> int:
        return sum(op.is_rejected() for op in self.operations if op.kind == "write")

    def check(self, name: str, excused: Sequence[Failover] = ()) -> tuple[str, Path]:
        """Returns Porcupine's verdict, and where its picture is if the verdict is not Ok.

        Nothing that was acknowledged may be lost, except in the failovers that are `excused`.
        """
        effective = list(self._effective(excused))
        end = max(op.call for op in self.operations) + 3600
        effective.append(Operation(0, "test", "read", end, end, value=self.register, length=len(self.log)))
        libraries = list(dict.fromkeys(op.library for op in effective))
        path, picture = RESULTS / f"{name}.json", RESULTS / f"{name}.html"
        path.write_text(json.dumps([_for_checker(op, libraries.index(op.library)) for op in effective]))
        picture.unlink(missing_ok=True)
        return subprocess.check_output([RESULTS / "checker", path, picture], text=True).strip(), picture

    def _effective(self, excused: Sequence[Failover]) -> Iterator[Operation]:
        """The data shows whether a request with an uncertain outcome has run. If so, it may have run at any time."""
        places = {entry: place for place, entry in enumerate(self.log, 1)}
        seen = {self.register} | {op.value for op in self.operations if op.kind == "append" and op.id in places}
        for op in self.operations:
            may_be_undone = any(failover.may_undo(op) for failover in excused)
            if op.kind in CLAIMS:
                if not op.error and not may_be_undone:
                    yield op
            elif op.kind == "write":
                # Even `Fenced` is uncertain here: a driver may have sent the write twice.
                if not op.error and not may_be_undone:
                    yield op
                elif op.id in seen:
                    yield replace(op, end=math.inf)
            elif not op.error:
                if op.id in places or not may_be_undone:
                    yield op
            elif op.id in places and not op.error.startswith("Fenced"):
                yield replace(op, end=math.inf, length=places[op.id])


def _for_checker(op: Operation, client: int) -> dict[str, object]:
    return {
        "client": client,
        "kind": op.kind,
        "call": round(op.call * 1e6),
        "return": round(min(op.end * 1e6, NEVER)),
        "token": op.token,
        "value": op.value,
        "length": op.length,
    }
