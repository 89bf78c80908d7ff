"""Today's libraries beside a module without `KEEP`, and beside the libraries of releases."""

import itertools

import pytest
from released_workers import RELEASES, WITH_RUST, program_of
from releases import V1_0, V1_1, WITHOUT_KEEP, released_module
from scenario import HOUR, assert_bursts_work, libraries_for, raises
from topologies import Quorum, Single, WithReplicaWait, connect
from worker import LARGE, LIBRARIES, NODE, SMALL


@pytest.fixture
def released(launch):
    """Starts workers with the libraries of a release, by default those for Python and Node.js."""
    return lambda release, topology, libraries=("threads", "ioredis"), **environment: [
        launch(f"released {library}", topology, program=program_of(release, library), environment=environment)
        for library in libraries
    ]


def large_libraries_of(release):
    """One for each language that has a worker."""
    return ("threads", "ioredis", "rust") if release in WITH_RUST else ("threads", "ioredis")


@pytest.fixture
def module_without_keep(monkeypatch):
    monkeypatch.setenv("LOCKFENCE_MODULE", released_module(WITHOUT_KEEP))


def take_turns(topology, queue):
    token = queue[0].acquire(name="lock")
    for place, waiter in enumerate(queue[1:], 1):
        waiter.send("acquire", name="lock")
        topology.await_waiters("lock", place)
    assert not queue[1].has_result(within=1.5)  # each waiter renews its place meanwhile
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
def test_the_large_libraries_work_without_keep(module_without_keep, launch, kind):
    """Python, Node.js and Rust also work with modules before 1.0.0, which lack `KEEP`. Go and Java refuse those."""
    with kind() as topology:
        take_turns(with_one_queue(topology), [launch(library, topology) for library in [*LARGE, LARGE[0]]])


@pytest.mark.parametrize("library", SMALL)
def test_the_small_libraries_refuse_a_module_without_keep(module_without_keep, single, launch, library):
    """Python, Node.js and Rust also work with modules before 1.0.0, which lack `KEEP`. Go and Java refuse those."""
    single.occupy("lock")
    with raises("^(?!LockHeld).*module"):
        launch(library, single).acquire(name="lock")


@pytest.mark.parametrize("kind", [Single, Quorum])
def test_released_libraries_share_a_queue_with_new_ones(released, launch, kind):
    """The current libraries share queues, fences and detached locks with those of 1.0.0 and later."""
    with kind() as topology:
        new = [
            launch(library, topology)
            for library in ("rust", "asyncio", "go", "node-redis", "jedis")
            if library in libraries_for(kind)
        ]
        python, node = released(V1_0, topology)
        take_turns(with_one_queue(topology), [new[0], python, new[1], node, *new[2:]])


@pytest.mark.parametrize("data", ["plain", "with_module"])
@pytest.mark.parametrize("prefix", ["", "app:"])
def test_released_libraries_and_new_ones_fence_each_other(request, single, released, launch, data, prefix):
    """The current libraries share queues, fences and detached locks with those of 1.0.0 and later."""
    port = request.getfixturevalue(data).port
    old = []
    for release in RELEASES:
        old += released(release, single, ["ioredis"] if prefix else large_libraries_of(release), KEY_PREFIX=prefix)
    new = [launch(library, single, environment={"KEY_PREFIX": prefix}) for library in (NODE if prefix else LIBRARIES)]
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


def test_released_libraries_and_new_ones_resume_each_others_locks(single, released, launch):
    """The current libraries share queues, fences and detached locks with those of 1.0.0 and later."""
    old = [worker for release in RELEASES for worker in released(release, single, large_libraries_of(release))]
    new = [launch(library, single) for library in LIBRARIES]
    for pair in itertools.product(old, new):
        for earlier, later in (pair, pair[::-1]):
            token = earlier.acquire(name="lock:ü", ttl=HOUR)
            assert later.resume(text=earlier.detach()) == token
            later.write(key="data", value=str(token))
            assert single.ask("GET", "data") == [str(token)]
            later.release()


def test_released_libraries_stay_safe_with_replica_wait(released):
    """With `replica-wait-ms`, the libraries of 1.0.0 report an unconfirmed write, but do not confirm transactions."""
    with WithReplicaWait() as topology:
        primary = topology.clients[topology.primaries[0]]
        for worker in released(V1_0, topology, ("threads", "ioredis", "go", "lettuce")):
            key = f"data:{worker}"
            worker.acquire(name=f"lock:{worker}", ttl=HOUR)
            assert worker.transaction(commands=[["INCR", key]]) == [1]
            worker.write(key=key, value="confirmed")
            primary.config_resetstat()
            with topology.hung_replica(), raises("^(?!Fenced|LockLost)"):
                worker.write(key=key, value="unconfirmed")
            assert primary.get(key) == "unconfirmed"
            assert primary.info("commandstats")["cmdstat_fence.write"]["calls"] == 1
            with topology.hung_replica():
                assert worker.transaction(commands=[["DEL", key]]) == [1]
            worker.release()


def test_the_libraries_of_1_1_work_with_replica_wait(released):
    """With `replica-wait-ms`, the libraries of 1.1.0 acquire many locks at once, and confirm their transactions."""
    with WithReplicaWait() as topology:
        for library in LIBRARIES:
            if library == "rust" and V1_1 not in WITH_RUST:
                continue
            [worker], key = released(V1_1, topology, [library]), f"data:{library}"
            assert_bursts_work(worker)
            worker.acquire(name=f"lock:{library}", ttl=HOUR)
            assert worker.transaction(commands=[["INCR", key]]) == [1]
            with topology.hung_replica(), raises("may or may not have run"):
                worker.transaction(commands=[["INCR", key]])
            assert worker.call(words=["GET", key]) == "2"
            worker.release()
