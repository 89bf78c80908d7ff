"""A release check: LOCKFENCE_LENGTH=full clients/conformance/run-tests mixed_load

The rounds cycle through no fault, killed connections and a restart. LOCKFENCE_SEED repeats the requests and faults.
"""

import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import cycle, islice
from pathlib import Path

import pytest
from length import IS_FULL
from released_workers import program_of
from releases import PREVIOUS, released_module
from topologies import PATIENCE
from worker import LARGE, LIBRARIES, PYTHON, Worker

from .load import Load
from .setups import OneServer, Setup, ThreeServers, TwoShards, WaitingForReplicas

ROUNDS = 6
SEED = os.environ.get("LOCKFENCE_SEED") or str(secrets.randbelow(10**9))
FAULTS = (Setup.no_fault, Setup.kill_connections, Setup.restart)
CONTROL_PATIENCE = 10  # seconds

Member = tuple[str, str | None]  # a library, and its release or None for today's code
StartLoad = Callable[..., Load]

pytestmark = [
    pytest.mark.skipif(not IS_FULL, reason="a release check, which needs LOCKFENCE_LENGTH=full"),
    pytest.mark.xdist_group("mixed_load"),  # one load at a time keeps the machine busy enough
]


@pytest.fixture
def start_load(tmp_path: Path) -> Iterator[StartLoad]:
    def start_worker(setup: Setup, library: str, release: str | None) -> Worker:
        name, program = (f"{release} {library}", program_of(library)) if release else (library, None)
        return stack.enter_context(closing(Worker(name, setup, program=program, environment={"OBSERVE": "1"})))

    def start(servers: type[Setup], members: list[Member], patience: float = PATIENCE) -> Load:
        setup = stack.enter_context(servers())
        workers = [start_worker(setup, *member) for member in members]
        for worker in workers:
            worker.acquire(name="connect")
            worker.release()
            worker.events()
        return Load(setup, workers, SEED, tmp_path / "journal", patience)

    with ExitStack() as stack:
        yield start


def assert_all_rounds_pass(load: Load) -> None:
    for fault in islice(cycle(FAULTS), ROUNDS):
        verdict = load.run_round(fault)
        if verdict.findings:
            pytest.fail(verdict.report, pytrace=False)


@pytest.mark.parametrize("servers", [OneServer, TwoShards, ThreeServers, WaitingForReplicas])
def test_todays_libraries(start_load: StartLoad, servers: type[Setup]) -> None:
    libraries = LARGE if servers is ThreeServers else LIBRARIES
    assert_all_rounds_pass(start_load(servers, [(library, None) for library in libraries]))


@pytest.mark.parametrize("module", ["todays_module", "previous_module"])
def test_beside_the_previous_release(start_load: StartLoad, module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if module == "previous_module":
        monkeypatch.setenv("LOCKFENCE_MODULE", released_module())
    members = [(library, release) for release in (None, PREVIOUS) for library in LIBRARIES]
    assert_all_rounds_pass(start_load(OneServer, members))


def test_control(start_load: StartLoad) -> None:
    """The load can fail: it finds a lease that was left behind."""
    load = start_load(OneServer, [(library, None) for library in PYTHON], CONTROL_PATIENCE)
    findings = load.run_round(Setup.abandon_lease).findings
    assert [finding.kind for finding in findings] == ["lease"]
