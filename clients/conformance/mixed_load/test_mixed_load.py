"""A release check: LOCKFENCE_LOAD_ROUNDS=6 clients/conformance/run-tests mixed_load

The rounds cycle through no fault, killed connections and a restart. LOCKFENCE_SEED repeats the requests and faults.
"""

import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import cycle, islice
from pathlib import Path

import pytest
from released_workers import build, program_of
from releases import PREVIOUS, V1_9, released_module
from topologies import PATIENCE
from worker import LARGE, LIBRARIES, PYTHON, Worker

from .load import Fault, Load
from .setups import OneServer, Setup, ThreeServers, TwoShards, WaitingForReplicas

ROUNDS = int(os.environ.get("LOCKFENCE_LOAD_ROUNDS", 0))
SEED = os.environ.get("LOCKFENCE_SEED") or str(secrets.randbelow(10**9))
FAULTS = (Setup.no_fault, Setup.kill_connections, Setup.restart)
CONTROL_ROUNDS = 30  # at most: a control ends with its first leftover lease
CONTROL_PATIENCE = 10  # seconds

Member = tuple[str, str | None]  # a library, and its release or None for today's code
StartLoad = Callable[..., Load]

pytestmark = [
    pytest.mark.skipif(not ROUNDS, reason="a release check, which needs LOCKFENCE_LOAD_ROUNDS"),
    pytest.mark.xdist_group("mixed_load"),  # one load at a time keeps the machine busy enough
]


@pytest.fixture
def start_load(tmp_path: Path) -> Iterator[StartLoad]:
    def start_worker(setup: Setup, library: str, release: str | None) -> Worker:
        name, program = (f"{release} {library}", program_of(release, library)) if release else (library, None)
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
        monkeypatch.setenv("LOCKFENCE_MODULE", released_module(PREVIOUS))
    members = [(library, release) for release in (None, PREVIOUS) for library in LIBRARIES]
    assert_all_rounds_pass(start_load(OneServer, members))


@pytest.mark.parametrize(
    ("servers", "libraries", "fault"),
    [
        pytest.param(ThreeServers, PYTHON * 2, Setup.rival_tries, id="python_on_a_quorum"),
        pytest.param(TwoShards, ("ioredis",) * 4, Setup.kill_connections, id="ioredis_on_a_cluster"),
    ],
)
def test_controls(start_load: StartLoad, servers: type[Setup], libraries: tuple[str, ...], fault: Fault) -> None:
    """The load can fail: it finds the leases that these libraries of 1.9.0 leave behind."""
    build(V1_9)
    load = start_load(servers, [(library, V1_9) for library in libraries], CONTROL_PATIENCE)
    verdicts = (load.run_round(fault) for _ in range(CONTROL_ROUNDS))
    assert any(finding.kind == "lease" for verdict in verdicts for finding in verdict.findings)
