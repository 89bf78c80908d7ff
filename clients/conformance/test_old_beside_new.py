"""Runs each row of table.py with the libraries of the previous release and with today's, and compares the outcomes."""

import warnings
from collections import Counter
from contextlib import closing

import pytest
from batch import Batch
from length import IS_FULL
from linked import LinkedCluster, LinkedClusterWithReplicaWait, LinkedSingle, LinkedWithReplicaWait
from released_workers import program_of
from releases import PREVIOUS
from table import TABLE
from worker import Worker

ATTEMPTS = 3
ONE_SERVER = {"off": LinkedSingle, "on": LinkedWithReplicaWait}  # by the state of replica-wait-ms
CLUSTER = {"off": LinkedCluster, "on": LinkedClusterWithReplicaWait}


def cases():
    for row in TABLE:
        for setting in ("on", "off") if IS_FULL else ("on",):
            for library in row.libraries if IS_FULL else row.in_ci:
                name = f"{row.disturbance.__name__}-{row.work}-{library}-setting_{setting}"
                yield pytest.param(row, library, (CLUSTER if row.on_cluster else ONE_SERVER)[setting], id=name)


def run(row, topology, library, release=None):
    """Each run has a new worker, because a library remembers what it has met.

    Some time limits are fixed, such as Lettuce's 2 s. If the machine is so busy that one runs out, the work was
    disturbed twice, and the run does not count. The last attempt counts in any case.
    """
    print(release or "today")
    program = release and program_of(library)
    for _ in range(ATTEMPTS):
        with closing(Worker(library, topology, program=program)) as worker:
            batch = Batch(topology, worker, row.work)
            batch.prepare()
            outcome = row.disturbance(batch)
        if not batch.timeouts:
            break
        warnings.warn(f"a time limit ran out for {library} of {release or 'today'}: {batch.timeouts[0]}", stacklevel=1)
    return outcome


@pytest.mark.parametrize(("row", "library", "topology"), list(cases()), indirect=["topology"])
def test_old_beside_new(row, library, topology):
    """Under faults, concurrent work has the same outcome as in the previous release."""
    today = run(row, topology, library)
    assert Counter(today["results"]) == row.results
    assert today == run(row, topology, library, PREVIOUS)
