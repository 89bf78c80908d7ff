"""Several procedures as one, so that their requests share round trips."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeVar

from ...protocol.messages import Port, Procedure, Steps
from .router import Job, reporting

T = TypeVar("T")

MOST_AT_ONCE = 100
"""A huge group must not keep renewals waiting."""
LOOK_AGAIN_AFTER = 1.0
"""Seconds. A procedure has to yield some time, but here the last result wakes it."""


def together(procedures: Sequence[Procedure[T]]) -> Procedure[list[T]]:
    """Starts them in order, and returns their results. If it is cancelled or one of them raises, all are cancelled."""

    def run(port: Port) -> Steps[list[T]]:
        assert isinstance(port, Job)
        results: list[T] = []
        for start in range(0, len(procedures), MOST_AT_ONCE):
            results += yield from _at_once(port, procedures[start : start + MOST_AT_ONCE])
        return results

    return run


def _at_once(parent: Job[object], procedures: Sequence[Procedure[T]]) -> Steps[list[T]]:
    """Each has a job of its own, so that a reply wakes only the procedure that waits for it."""
    jobs: list[Job[None]] = [Job(parent.router) for _ in procedures]
    results: dict[int, T] = {}
    errors: list[Exception] = []

    def report(index: int, outcome: T | Exception) -> None:
        if isinstance(outcome, Exception):
            errors.append(outcome)
        else:
            results[index] = outcome
        if errors or len(results) == len(jobs):
            parent.step()

    try:
        for index, job in enumerate(jobs):
            if not errors:
                job.start(reporting(procedures[index], partial(report, index)))
        while not errors and len(results) < len(jobs):
            yield parent.now() + LOOK_AGAIN_AFTER
    finally:
        for job in jobs:
            job.cancel()
    if errors:
        raise errors[0]
    return [results[index] for index in range(len(jobs))]
