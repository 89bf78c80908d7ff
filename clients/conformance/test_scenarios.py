"""The table of scenarios. Each runs with every library on every topology; the rival uses another language."""

import itertools
import time

import pytest
from servers import eventually
from topologies import Cluster, Quorum, Sentinel, Single, connect
from worker import LIBRARIES, Failed, Worker

SHORT_TTL = 1500
HOUR = 3_600_000
RIVALS = {"threads": "rust", "asyncio": "node-redis", "node-redis": "threads", "ioredis": "rust", "rust": "asyncio"}
EVERYWHERE = (Single, Sentinel, Cluster, Quorum)
WITH_DATA = (Single, Sentinel, Cluster)


def on(*topologies):
    return pytest.mark.parametrize("topology", topologies, indirect=True)


def raises(error):
    return pytest.raises(Failed, match=error)


@pytest.fixture(scope="module")
def running():
    """Topologies and their workers, started on first use."""
    started = {}
    yield started
    for topology, workers in started.values():
        for worker in workers.values():
            worker.close()
        topology.__exit__()


@pytest.fixture
def topology(request, running):
    if request.param not in running:
        running[request.param] = request.param().__enter__(), {}
    return running[request.param][0]


@pytest.fixture
def workers(request, running, topology):
    workers = running[type(topology)][1]
    workers.update({library: Worker(library, topology) for library in LIBRARIES if library not in workers})
    failures = request.session.testsfailed
    yield workers
    while workers and request.session.testsfailed > failures:  # one may still be waiting or frozen
        workers.popitem()[1].close()


@pytest.fixture(params=LIBRARIES)
def me(request, workers):
    return workers[request.param]


@pytest.fixture
def rival(me, workers):
    return workers[RIVALS[me.library]]


@pytest.fixture
def name(request):
    return "{a} \"ü'\n" + request.node.name


@on(*EVERYWHERE)
def test_one_holder_and_rising_tokens(topology, me, rival, name):
    first = rival.acquire(name=name)
    for wait in (0, 200):
        with raises("^LockHeld"):
            me.acquire(name=name, wait=wait)
    topology.await_waiters(name, 0)
    me.send("acquire", name=name)
    topology.await_waiters(name, 1)
    rival.release()
    assert me.result() > first
    me.release()
    eventually(lambda: topology.count(name, "holders") == 0, 20)


@on(*EVERYWHERE)
def test_all_languages_share_one_queue(topology, workers, name, monkeypatch):
    if isinstance(topology, Quorum):
        # A waiter queues elsewhere if the queue's server is slow, unless there is no majority without it.
        refusing, *needed = topology.primaries
        connect(refusing).set(name, "no lock")
        monkeypatch.setattr(topology, "primaries", needed)
    queue = list(workers.values())
    token = queue[0].acquire(name=name)
    for place, waiter in enumerate(queue[1:], 1):
        waiter.send("acquire", name=name)
        topology.await_waiters(name, place)
    for holder, waiter in itertools.pairwise(queue):
        holder.release()
        token, earlier = waiter.result(), token
        assert token > earlier
    queue[-1].release()


@on(*EVERYWHERE)
def test_a_lease_is_renewed_until_it_is_broken(topology, workers, name):
    ttl = 3000
    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=ttl)
    time.sleep(1.1 * ttl / 1000)
    for library, worker in workers.items():
        assert topology.count(name + library, "holders") and not worker.lost()
        topology.take_away(name + library)
    for worker in workers.values():
        eventually(worker.lost)


@on(*EVERYWHERE)
def test_a_frozen_holder_is_told_and_gets_no_fence(topology, workers, plain, name):
    for library, worker in workers.items():
        worker.acquire(name=name + library, ttl=SHORT_TTL)
        worker.freeze()
    for library, worker in workers.items():
        eventually(lambda library=library: topology.count(name + library, "holders") == 0)
        worker.thaw()
        with raises("^LockLost"):
            worker.fence(port=plain.port)
        assert worker.lost()


@on(*WITH_DATA)
def test_a_stale_write_is_rejected(topology, me, rival, name):
    me.acquire(name=name)
    me.write(key=name + "data", value="first")
    topology.take_away(name)
    rival.acquire(name=name)
    rival.write(key=name + "data", value="second")
    with raises("^Fenced"):
        me.write(key=name + "data", value="late")
    assert topology.ask("GET", name + "data") == ["second"]
    rival.release()


@on(Single, Quorum)
@pytest.mark.parametrize("data", ["plain", "with_module"])
def test_a_fence_elsewhere_rejects_earlier_holders(request, topology, me, rival, name, data):
    server = request.getfixturevalue(data)
    me.acquire(name=name)
    me.fence(port=server.port)
    me.write(key=name, value="1")
    topology.take_away(name)
    rival.acquire(name=name)
    rival.fence(port=server.port, expiry=HOUR)
    with raises("^Fenced"):
        me.write(key=name, value="late")
    with raises("^(Fenced|LockLost)"):
        me.transaction(commands=[["DEL", name]])
    assert rival.transaction(commands=[["INCR", name]]) == [2]
    assert HOUR / 2 < connect(server).pttl("fence:" + name) <= HOUR
    rival.release()


@on(*WITH_DATA)
def test_a_transfer_is_whole_or_nothing(topology, me, name):
    accounts = [name + "from", name + "to"]
    transfer = [["DECRBY", accounts[0], "30"], ["INCRBY", accounts[1], "30"]]
    me.acquire_all(names=[name + "2", name + "1", name + "2"])
    assert me.transaction(commands=transfer) == [-30, 30]
    for mistake, error in [(["INCRBY", accounts[1]], "wrong number"), (["INCBRY", accounts[1], "30"], "INCBRY")]:
        with raises(error):
            me.transaction(commands=[transfer[0], mistake])
    topology.take_away(name + "2")
    with raises("^(Fenced|LockLost)"):
        me.transaction(commands=transfer)
    assert topology.ask("MGET", *accounts) == [["-30", "30"]]
    eventually(me.lost)


@on(Cluster)
def test_a_key_in_another_slot_stops_the_whole_transaction(topology, me, name):
    me.acquire(name=name)
    with raises("slot"):
        me.transaction(commands=[["INCR", name + "data"], ["INCR", "{b}"]])
    assert me.transaction(commands=[["INCR", name + "data"]]) == [1]
    me.release()


@on(Single)
def test_a_transaction_is_one_request(topology, me, name):
    def scripts():
        calls = connect(topology.primaries[0]).info("commandstats")
        return sum(stats["calls"] for command, stats in calls.items() if "eval" in command or "script" in command)

    me.acquire_all(names=[name + "1", name + "2"])
    topology.ask("SCRIPT", "FLUSH")
    me.transaction(commands=[["INCR", name]])
    before = scripts()
    assert me.transaction(commands=[["INCR", name], ["INCR", name]]) == [2, 3]
    assert scripts() == before + 1
    me.release()


@on(*EVERYWHERE)
def test_several_locks_are_taken_in_one_order_and_all_or_none(topology, me, rival, name):
    first, second = name + "\uffee", name + "\U0001f512"  # UTF-16 sorts these the other way
    rival.acquire(name=second)
    with raises("^LockHeld"):
        me.acquire_all(names=[second, first], wait=0, ttl=HOUR)
    eventually(lambda: topology.count(first, "holders") == 0)
    me.send("acquire_all", names=[second, first])
    topology.await_waiters(second, 1)
    assert topology.count(first, "holders")
    rival.release()
    me.result()
    me.release()


@on(*EVERYWHERE)
def test_readers_share_a_lock(topology, me, workers, name):
    readers = [worker for worker in workers.values() if worker is not me]
    for reader in readers:
        reader.acquire(name=name, shared=True)
    with raises("^LockHeld"):
        me.acquire(name=name, wait=0)
    for reader in readers:
        reader.release()


@on(*WITH_DATA)
def test_a_semaphore_admits_its_limit(topology, me, workers, name):
    holders = [worker for worker in workers.values() if worker is not me]
    for holder in holders:
        holder.acquire(name=name, limit=len(holders))
    with raises("^LockHeld"):
        me.acquire(name=name, limit=len(holders), wait=0)
    for holder in holders:
        holder.release()


@on(*EVERYWHERE)
def test_a_lock_stays_for_its_minimum_time(topology, me, rival, name):
    me.acquire(name=name, hold_at_least=HOUR)
    me.release()
    eventually(lambda: topology.count(name, "ttl-ms") > HOUR / 2 * len(topology.primaries))
    with raises("^LockHeld"):
        rival.acquire(name=name, wait=0)


@on(*EVERYWHERE)
def test_another_language_resumes_a_lock(topology, me, rival, name):
    token = me.acquire(name=name)
    assert rival.resume(text=me.detach() + "\n") == token
    text = rival.detach()
    with raises("^(?!LockLost)"):
        me.resume(text=text[:-1])
    assert me.resume(text=text) == token
    me.release()
    eventually(lambda: topology.count(name, "holders") == 0, 20)
    with raises("^LockLost"):
        rival.resume(text=text)


@on(*EVERYWHERE)
def test_others_see_the_name_of_the_holder(topology, me, rival, name):
    assert me.holder(name=name) is None
    rival.acquire(name=name)
    assert me.holder(name=name) == rival.library
    rival.release()
