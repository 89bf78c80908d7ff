"""Runs each row of table.py with the libraries of releases and with today's, and compares the outcomes."""

import os
import warnings
from collections import Counter
from contextlib import closing

import pytest
from batch import Batch
from linked import LinkedCluster, LinkedClusterWithReplicaWait, LinkedSingle, LinkedWithReplicaWait
from released_workers import IN_TABLE, IS_FULL, program_of
from table import TABLE
from worker import Worker

TODAY = os.environ.get("LOCKFENCE_TODAY")  # a release that takes the place of today's code
ATTEMPTS = 3
ONE_SERVER = {"off": LinkedSingle, "on": LinkedWithReplicaWait}  # by the state of replica-wait-ms
CLUSTER = {"off": LinkedCluster, "on": LinkedClusterWithReplicaWait}


def cases():
    for row in TABLE:
        for setting in ("on", "off") if IS_FULL else ("on",):
            for library in row.libraries if IS_FULL else row.in_ci:
                name = f"{row.disturbance.__name__}-{row.work}-{library}-setting_{setting}"
                yield pytest.param(row, library, (CLUSTER if row.on_cluster else ONE_SERVER)[setting], id=name)


def run(row, topology, library, release):
    """Each run has a new worker, because a library remembers what it has met.

    Some time limits are fixed, such as Lettuce's 2 s. If the machine is so busy that one runs out, the work was
    disturbed twice, and the run does not count. The last attempt counts in any case.
    """
    print(release or "today")
    program = release and program_of(release, library)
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
    """Under faults, concurrent work has the same outcome as in 1.1.0 and later, except as listed in `table.py`."""
    today = run(row, topology, library, TODAY)
    assert Counter(today["results"]) == row.results
    for release in IN_TABLE:
        old = run(row, topology, library, release)
        different = {aspect for aspect in today if old[aspect] != today[aspect]}
        for accepted in row.differences:
            if accepted.applies(release, library, topology.waits_for_replicas):
                if accepted.is_certain and not TODAY:
                    assert different & accepted.aspects, f"{release} does not show this: {accepted.reason}"
                different -= accepted.aspects
        assert not different, "\n".join(f"{each}: {release} {old[each]}, today {today[each]}" for each in different)
