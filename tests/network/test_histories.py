"""All libraries share one lock through every fault. What they were told must be possible for a fenced mutex.

In `workload.py`, clients take turns: each writes a register, and reads it in transactions that append to a log.
Porcupine then looks for an order of all requests that fits `checker/model.go`: tokens rise, no client holds the lock
after a later grant, no stale write is accepted, and each acknowledged write has run exactly once. If there is none,
`target/network` has a picture. A control whose write has no fence must be refused.

No loss is allowed on one server with fsync, on a quorum, and on Sentinel or a cluster with `lockfence.replica-wait-ms`.
One of the quorum's servers also restarts without its data, in a quarantine. With LOCKFENCE_LENGTH=full, there is
also a quorum of five servers, two of which fail at once.

With that setting at 0, a failover may undo what the old primary acknowledged. `history.py` then allows losses from 1 s
before the fault until 2 s after the promotion. For Go and Java, whose driver chooses the server, the time ends when the
old primary has become a replica. These histories are also the control: without the allowance, Porcupine must refuse
them.

The seed fixes the order, victims and lengths of the faults, but not the timing of requests.
"""

import logging
import time

import pytest
from bounds import FOLLOW_WITHIN, Bounds
from clients import WITH_TRANSPORT, WRITERS, Client
from faults import Fault, Faults
from history import History
from hosts import Network
from length import IS_FULL
from setups import (
    ClusterWithoutReplicaWait,
    ClusterWithReplicaWait,
    Quorum,
    QuorumOfFive,
    SentinelWithoutReplicaWait,
    SentinelWithReplicaWait,
    Setup,
    Single,
    on,
)
from workload import REGISTER, TTL, Workload

# The lease of the holder, a grant to a waiter that cannot hear of it, and the places of other waiters.
RECOVERY = 2 * TTL + 5
QUORUMS = (Quorum, QuorumOfFive) if IS_FULL else (Quorum,)

pytestmark = pytest.mark.libraries(WRITERS)


@pytest.fixture
def seed(request: pytest.FixtureRequest, libraries: list[str]) -> int:
    if len(libraries) < 2:
        pytest.skip("a history needs two libraries")
    return request.config.option.seed


def await_turns_of_all(workload: Workload) -> None:
    now = time.monotonic()
    for library in workload.libraries:
        workload.await_turn(now, library)


def go_through(faults: dict[str, Fault], workload: Workload, bounds: Bounds) -> History:
    recoveries = {}
    with workload.running():
        await_turns_of_all(workload)
        for name, fault in faults.items():
            logging.info("next fault: %s", name)
            recoveries[name] = fault()
        await_turns_of_all(workload)
    limit = RECOVERY + workload.locks.replica_wait
    bounds.at_most(limit, f"seconds until locks work again, with a TTL of {TTL} s", recoveries)
    return workload.history()


@on(pytest.param(SentinelWithReplicaWait, marks=pytest.mark.longest), ClusterWithReplicaWait, *QUORUMS, Single)
def test_a_history_is_that_of_a_fenced_mutex(
    network: Network, setup: Setup, libraries: list[str], seed: int, bounds: Bounds
) -> None:
    """No fault may lose a grant or a write."""
    workload = Workload(network, setup, Single(network) if isinstance(setup, Quorum) else setup, libraries, seed)
    history = go_through(Faults(workload).plan(), workload, bounds)

    bounds.at_least(1, "stale writes", {"rejected": history.rejected_writes()})
    verdict, picture = history.check(type(setup).__name__)
    assert verdict == "Ok", f"see {picture}"


@on(pytest.param(SentinelWithoutReplicaWait, marks=pytest.mark.longest), ClusterWithoutReplicaWait)
def test_a_history_without_replica_wait_loses_only_in_failovers(
    network: Network, setup: Setup, libraries: list[str], seed: int, bounds: Bounds
) -> None:
    """Also the control for the histories with the setting: their check must refuse this one."""
    workload = Workload(network, setup, setup, libraries, seed)
    history = go_through(Faults(workload).plan_for_servers(), workload, bounds)

    last_losses = {each: history.last_loss(each, workload.failovers) for each in libraries if each in WITH_TRANSPORT}
    bounds.at_most(FOLLOW_WITHIN, "seconds from a promotion to the last write that is lost", last_losses)
    bounds.at_least(1, "acknowledged transactions", {"lost": len(history.lost_appends())})
    verdict, picture = history.check(type(setup).__name__, excused=workload.failovers)
    assert verdict == "Ok", f"see {picture}"
    verdict, _ = history.check(f"{type(setup).__name__}-control")
    assert verdict == "Illegal"


class Unfenced(Workload):
    def write(self, client: Client, value: int) -> None:
        self.data.primary().redis.set(REGISTER, value)


@on(Single)
def test_a_history_without_the_fence_is_refused(
    network: Network, setup: Setup, libraries: list[str], seed: int
) -> None:
    """The pause lasts until another holder has written, and the paused one writes after it."""
    workload = Unfenced(network, setup, setup, libraries[:2], seed)
    with workload.running():
        await_turns_of_all(workload)
        Faults(workload).stop_holder(Client.paused)

    verdict, _ = workload.history().check("unfenced")
    assert verdict == "Illegal"
