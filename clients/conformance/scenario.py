"""What scenarios are written with."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from servers import eventually
from topologies import Cluster, Quorum, Sentinel, Single
from worker import LARGE, LIBRARIES, Failed

HOUR = 3_600_000  # no test can pass because such a lease expires
STOPPING = 0.3  # seconds that a holder takes to stop after a loss
FAILURE = "^(?!LockHeld)"
IN_DOUBT = "^(?!Fenced|LockLost).*may or may not have run"
UNKNOWN = "^NoQuorum|outcome is unknown"
EVERYWHERE = (Single, Sentinel, Cluster, Quorum)
WITH_DATA = (Single, Sentinel, Cluster)


def on(*topologies, only=tuple(LIBRARIES)):
    """Runs a scenario on these topologies, with each of these libraries that supports them."""
    return pytest.mark.on(topologies=topologies, only=only)


def libraries_for(topology, only=tuple(LIBRARIES)):
    supported = LARGE if issubclass(topology, Quorum) else topology.libraries or LIBRARIES
    return [library for library in only if library in supported]


def raises(error):
    return pytest.raises(Failed, match=error)


def let_go(worker):
    """Releases a lost lock. Most workers report the loss again."""
    with suppress(Failed):
        worker.release()


def await_mark(worker, name, holder=None):
    """Waits until the worker's lease is marked as finished. A release can return before all servers have it."""
    eventually(lambda: worker.holder(name=name) == f"finished:{holder or worker.library}")


def members(name):
    """The names of a group. Outside a quorum, every library asks for the last three in one batch."""
    return [f"{name}{number}" for number in range(7)]


def await_free(topology, *names):
    eventually(lambda: not any(topology.count(name, "holders") for name in names))


def await_ended(worker, count):
    """Waits for so many of the worker's operations to end. Returns their replies by number."""
    replies = []
    eventually(lambda: replies.extend(worker.ended()) or len(replies) >= count)
    return {reply["number"]: reply for reply in replies}


def assert_bursts_work(worker, **arguments):
    """100 concurrent requests, each with a lock and a write. The second burst finds the library's connections open."""
    for burst in range(2):
        outcomes = worker.burst(names=[f"{{{worker}:{burst}:{n}}}" for n in range(100)], wait=HOUR, **arguments)
        assert [outcome.get("error") or outcome["count"] for outcome in outcomes] == [1] * 100, worker


def at_once(workers, name):
    """A decorator that runs `scenario(me, name)` now, for all workers in parallel, each with a name of its own."""

    def run(scenario):
        with ThreadPoolExecutor(len(workers)) as threads:
            runs = {key: threads.submit(scenario, worker, f"{name} {key}") for key, worker in workers.items()}
        errors = {key: run.exception() for key, run in runs.items() if run.exception()}
        if errors:
            raise BaseExceptionGroup(f"the scenario failed for {', '.join(errors)}", list(errors.values()))

    return run
