"""Today's libraries beside the libraries and the module of the previous release."""

import itertools

import pytest
from released_workers import program_of
from releases import released_module
from scenario import HOUR, assert_bursts_work, await_mark, libraries_for, raises
from topologies import Quorum, Single, WithReplicaWait, connect
from worker import LIBRARIES, NODE

ONE_FOR_EACH_LANGUAGE = ("threads", "ioredis", "rust", "go", "lettuce")


@pytest.fixture
def released(launch):
    """Starts workers with the libraries of the previous release."""
    return lambda topology, libraries, **environment: [
        launch(f"released {library}", topology, program=program_of(library), environment=environment)
        for library in libraries
    ]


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
def test_released_libraries_share_a_queue_with_new_ones(released, launch, kind):
    """The current libraries share queues, fences and detached locks with those of the previous release."""
    with kind() as topology:
        new = [
            launch(library, topology)
            for library in ("rust", "asyncio", "go", "node-redis", "jedis")
            if library in libraries_for(kind)
        ]
        python, node = released(topology, ("threads", "ioredis"))
        take_turns(with_one_queue(topology), [new[0], python, new[1], node, *new[2:]])


@pytest.mark.parametrize("data", ["plain", "with_module"])
@pytest.mark.parametrize("prefix", ["", "app:"])
def test_released_libraries_and_new_ones_fence_each_other(request, single, released, launch, data, prefix):
    """The current libraries share queues, fences and detached locks with those of the previous release."""
    port = request.getfixturevalue(data).port
    old = released(single, ["ioredis"] if prefix else ONE_FOR_EACH_LANGUAGE, KEY_PREFIX=prefix)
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
    """The current libraries share queues, fences and detached locks with those of the previous release."""
    old = released(single, ONE_FOR_EACH_LANGUAGE)
    new = [launch(library, single) for library in LIBRARIES]
    for pair in itertools.product(old, new):
        for earlier, later in (pair, pair[::-1]):
            token = earlier.acquire(name="lock:ü", ttl=HOUR)
            assert later.resume(text=earlier.detach()) == token
            later.write(key="data", value=str(token))
            assert single.ask("GET", "data") == [str(token)]
            later.release()


def assert_works_with_replica_wait(topology, worker):
    key = f"data:{worker}"
    assert_bursts_work(worker)
    worker.acquire(name=f"lock:{worker}", ttl=HOUR)
    assert worker.transaction(commands=[["INCR", key]]) == [1]
    with topology.hung_replica(), raises("may or may not have run"):
        worker.transaction(commands=[["INCR", key]])
    assert worker.call(words=["GET", key]) == "2"
    worker.release()


def test_released_libraries_work_with_the_new_module(released):
    """A release's libraries work with the module of the release before, and its module with those libraries."""
    with WithReplicaWait() as topology:
        for worker in released(topology, LIBRARIES):
            assert_works_with_replica_wait(topology, worker)


@pytest.mark.new_rule
def test_new_libraries_work_with_the_released_module(monkeypatch, launch):
    """A release's libraries work with the module of the release before, and its module with those libraries."""
    monkeypatch.setenv("LOCKFENCE_MODULE", released_module())
    with WithReplicaWait() as topology:
        for library in LIBRARIES:
            worker = launch(library, topology)
            assert_works_with_replica_wait(topology, worker)
            worker.acquire(name=library, hold_at_least=HOUR)
            worker.release()
            await_mark(worker, library)
