"""Runs the rounds of a load, and judges each."""

import warnings
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from worker import Worker

from .checks import Finding, lack_of_progress, overlaps, wrong_events
from .leftovers import free_leases, leftovers
from .report import report
from .round import Round
from .setups import Setup, Steps

Fault = Callable[[Setup, Random], Steps]


@dataclass(frozen=True)
class Verdict:
    findings: list[Finding]
    report: str


@dataclass
class Load:
    setup: Setup
    workers: list[Worker]
    seed: str
    journal: Path
    patience: float  # seconds, for a patient request's grant and for a release in the background
    rounds: int = 0  # so far

    def run_round(self, fault: Fault) -> Verdict:
        self.rounds += 1
        seed = f"{self.seed} {self.rounds}"
        title = f"LOCKFENCE_SEED={self.seed}, round {self.rounds} ({fault.__name__})"
        print(title)
        self.setup.forget_round()
        round_ = Round(self.workers, seed, self.journal, self.patience)
        round_.run(self.setup.kinds, fault(self.setup, Random(seed)))
        print(f"  {len(round_.visits)} requests, {len(round_.steps()) // 2} grants")
        self.setup.await_recovery()
        findings = self._without_late_acquires(self._check(round_), round_)
        return Verdict(findings, f"{title}: {report(findings, round_, self.setup)}")

    def _check(self, round_: Round) -> list[Finding]:
        findings = [*overlaps(round_), *leftovers(self.setup, self.patience), *lack_of_progress(round_)]
        return findings + [finding for worker in self.workers for finding in wrong_events(round_, worker)]

    def _without_late_acquires(self, findings: list[Finding], round_: Round) -> list[Finding]:
        """A late acquire is only a warning. It ties up its lock, so it also excuses the round's starvation."""
        late = [finding for finding in findings if finding.kind == "late acquire"]
        if not late:
            return findings
        warnings.warn(report(late, round_, self.setup), stacklevel=1)
        free_leases(self.setup)
        return [finding for finding in findings if finding.kind not in ("late acquire", "starvation")]
