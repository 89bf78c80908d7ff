"""All libraries share one lock through every fault. What they were told must be possible for a fenced mutex."""

import logging
import time

import pytest

from bounds import FOLLOW_WITHIN, Bounds
from clients import WITH_TRANSPORT, WRITERS, Client
from faults import Faults
from hosts import Network
from setups import Cluster, Quorum, Sentinel, SentinelWithMinReplicas, Setup, Single, on
from workload import REGISTER, TTL, Workload

# The lease of the holder, a grant to a waiter that cannot hear of it, and the places of other waiters.
RECOVERY = 2 * TTL + 5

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


@on(Sentinel, SentinelWithMinReplicas, Cluster, Quorum, Single)
def test_a_history_is_that_of_a_fenced_mutex(
    network: Network, setup: Setup, libraries: list[str], seed: int, bounds: Bounds
) -> None:
    workload = Workload(network, setup, Single(network) if isinstance(setup, Quorum) else setup, libraries, seed)
    recoveries = {}
    with workload.running():
        await_turns_of_all(workload)
        for name, fault in Faults(workload).plan().items():
            logging.info("next fault: %s", name)
            recoveries[name] = fault()
        await_turns_of_all(workload)

    history = workload.history()
    bounds.at_most(RECOVERY, f"seconds until locks work again, with a TTL of {TTL} s", recoveries)
    bounds.at_least(1, "stale writes", {"rejected": history.rejected_writes()})
    if history.failovers:
        last_losses = {library: history.last_loss(library) for library in libraries if library in WITH_TRANSPORT}
        bounds.at_most(FOLLOW_WITHIN, "seconds from a promotion to the last write that is lost", last_losses)
    verdict, picture = history.check(type(setup).__name__)
    assert verdict == "Ok", f"see {picture}"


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
