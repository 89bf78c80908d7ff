"""Today's libraries beside the module and the libraries of the last release."""

import itertools
import shutil
import subprocess
import sys

import pytest
from scenario import libraries_for, raises
from topologies import Quorum, Single, connect
from worker import HERE, LARGE, NODE, ROOT, SMALL

RELEASE = "47dda2c"

pytestmark = pytest.mark.xdist_group("released")  # one process builds the release


@pytest.fixture(scope="module")
def released_tree(tmp_path_factory):
    tree = tmp_path_factory.mktemp(RELEASE)
    archive = subprocess.check_output(["git", "archive", RELEASE, "clients/python", "clients/node"], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=tree, check=True)
    shutil.copytree(HERE / "workers", tree / "clients/conformance/workers")
    (tree / "clients/node/node_modules").symlink_to(ROOT / "clients/node/node_modules")
    subprocess.run(["node", "node_modules/typescript/bin/tsc", "--noCheck"], cwd=tree / "clients/node", check=True)
    return tree / "clients"


@pytest.fixture
def released(released_tree, launch):
    """Starts workers with the released libraries for Python and Node.js."""
    workers = released_tree / "conformance/workers"
    programs = {"threads": [sys.executable, workers / "worker.py"], "ioredis": ["node", workers / "worker.mjs"]}
    path = {"PYTHONPATH": str(released_tree / "python")}
    return lambda topology, **environment: [
        launch(f"released {library}", topology, program=[*program, library], environment=path | environment)
        for library, program in programs.items()
    ]


@pytest.fixture
def released_module(monkeypatch):
    path = subprocess.check_output([ROOT / "scripts/released", RELEASE], text=True).strip()
    monkeypatch.setenv("LOCKFENCE_MODULE", path)


def take_turns(topology, queue):
    token = queue[0].acquire(name="lock")
    for place, waiter in enumerate(queue[1:], 1):
        waiter.send("acquire", name="lock")
        topology.await_waiters("lock", place)
    assert not queue[1].has_result(within=1.5)  # each waiter sends a probe meanwhile
    for holder, waiter in itertools.pairwise(queue):
        holder.release()
        token, earlier = waiter.result(), token
        assert token > earlier


def with_one_queue(topology):
    """A waiter queues elsewhere if the queue's server is slow, unless there is no majority without it."""
    if isinstance(topology, Quorum):
        refusing, *topology.primaries = topology.primaries
        connect(refusing).set("lock", "no lock")
    return topology


@pytest.mark.parametrize("kind", [Single, Quorum])
def test_the_large_libraries_work_with_the_released_module(released_module, launch, kind):
    """Python, Node.js and Rust work with a module without `KEEP`. Go and Java refuse it."""
    with kind() as topology:
        take_turns(with_one_queue(topology), [launch(library, topology) for library in [*LARGE, LARGE[0]]])


@pytest.mark.parametrize("library", SMALL)
def test_the_small_libraries_refuse_the_released_module(released_module, single, launch, library):
    """Python, Node.js and Rust work with a module without `KEEP`. Go and Java refuse it."""
    single.occupy("lock")
    with raises("^(?!LockHeld).*module"):
        launch(library, single).acquire(name="lock")


@pytest.mark.parametrize("kind", [Single, Quorum])
def test_released_libraries_share_a_queue_with_new_ones(released, launch, kind):
    """The last release's libraries share queues and fences with these."""
    with kind() as topology:
        new = [
            launch(library, topology)
            for library in ("rust", "asyncio", "go", "node-redis", "jedis")
            if library in libraries_for(kind)
        ]
        python, node = released(topology)
        take_turns(with_one_queue(topology), [new[0], python, new[1], node, *new[2:]])


@pytest.mark.parametrize("data", ["plain", "with_module"])
@pytest.mark.parametrize("prefix", ["", "app:"])
def test_released_libraries_and_new_ones_fence_each_other(request, single, released, launch, data, prefix):
    """The last release's libraries share queues and fences with these."""
    port = request.getfixturevalue(data).port
    python, node = released(single, KEY_PREFIX=prefix)
    old = [node] if prefix else [python, node]
    new = [launch(library, single, environment={"KEY_PREFIX": prefix}) for library in (NODE if prefix else LARGE)]
    for pair in itertools.product(old, new):
        for earlier, later in (pair, pair[::-1]):
            earlier.acquire(name="lock")
            earlier.fence(port=port)
            single.take_away(prefix + "lock")
            later.acquire(name="lock")
            later.fence(port=port)
            with raises("^Fenced"):
                earlier.write(key="data", value="late")
            later.write(key="data", value="new")
            later.release()
