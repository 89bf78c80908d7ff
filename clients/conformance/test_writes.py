"""Fenced writes and transactions in Redis."""

import itertools
import math
from contextlib import closing, nullcontext, suppress

import pytest
from batch import SIZE, Batch
from fakes import FAKES
from linked import LinkedWithReplicaWait
from scenario import HOUR, IN_DOUBT, WITH_DATA, on, raises
from servers import Proxy, eventually
from topologies import HOST, Cluster, Quorum, Single, WithReplicaWait, connect
from worker import DEFER_WRITES, LIBRARIES, NODE, PYTHON, SMALL, Failed


@on(*WITH_DATA, *FAKES)
def test_a_stale_write_is_rejected(topology, me, rival, name):
    """Once a lock has a new holder, in any language, earlier holders' writes are rejected."""
    me.acquire(name=name)
    me.write(key=name + "data", value="first")
    topology.take_away(name)
    rival.acquire(name=name)
    rival.write(key=name + "data", value="second")
    with raises("^Fenced"):
        me.write(key=name + "data", value="late")
    assert topology.ask("GET", name + "data") == ["second"]
    rival.release()


@pytest.mark.new_rule
@on(Single, *FAKES)
def test_a_value_is_never_an_option(topology, me, name):
    """A key or a value of `write` is exactly one argument, and never acts as an option of `SET`."""
    key = name + " data EX 1"
    me.acquire(name=name)
    for value in ("first", "nx", "a EX 1", "", "last"):
        me.write(key=key, value=value)
        assert topology.ask("GET", key) == [value] and topology.ask("PTTL", key) == [-1]
    if me.library in PYTHON + NODE:  # the others' workers can pass only a string
        for arguments in ({"key": key, "value": ["new", "xx"]}, {"key": [key, "new"], "value": "xx"}):
            with raises("^(?!Fenced|LockLost)(?!.*may or may not have run)"):
                me.write(**arguments)
        assert topology.ask("GET", key) == ["last"]
    me.release()


@pytest.mark.new_rule
@on(Single, *FAKES)
def test_a_write_can_expire(topology, me, name):
    """`write` has an option that sets the key's expiry. Without it, the key does not expire."""
    key = name + "data"
    me.acquire(name=name)
    me.write(key=key, value="1", expiry=HOUR)
    assert topology.ask("GET", key) == ["1"] and HOUR / 2 < topology.ask("PTTL", key)[0] <= HOUR
    me.write(key=key, value="2")
    assert topology.ask("PTTL", key) == [-1]
    me.release()


@on(Single, *FAKES)
def test_a_write_after_the_release(topology, me, rival, name):
    """A write after the release is accepted until the lock has a new holder. Go and Java refuse it at once."""
    key = name + "data"
    writes = [lambda: me.write(key=key, value="1")]
    if me.library != "rust":  # the release consumes the lock, and leaves the worker only its fence
        writes.append(lambda: me.transaction(commands=[["INCR", key]]))
    me.acquire(name=name)
    me.release()
    for write in writes:
        with raises("released") if me.library in SMALL else nullcontext():
            write()
    assert topology.ask("GET", key) == [None if me.library in SMALL else str(len(writes))]
    rival.acquire(name=name)
    rival.write(key=key, value="7")
    for write in writes:
        with raises("released" if me.library in SMALL else "^Fenced"):
            write()
    assert topology.ask("GET", key) == ["7"]
    rival.release()


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_write_without_a_reply_is_not_sent_again(single, launch, library):
    """A write is never sent twice. If its reply is lost, the error says that it may or may not have run."""
    server = single.primaries[0]
    with closing(Proxy(server)) as proxy:
        me = launch(library, single, servers=[str(proxy.port)])
        me.acquire(name="lock")
        me.transaction(commands=[["INCR", "loaded"]])  # the server now has the script
        proxy.harm = {b"written": math.inf, b"counted": math.inf}
        with raises(IN_DOUBT):
            me.write(key="written", value="1")
        with raises(IN_DOUBT):
            me.transaction(commands=[["INCR", "counted"]])
        me.write(key="later", value="1")
    assert single.ask("MGET", "written", "counted") == [["1", "1"]]
    assert single.clients[server].info("commandstats")["cmdstat_fence.write"]["calls"] == 2


@pytest.mark.parametrize("library", [*PYTHON, *NODE])
def test_the_clients_wait_covers_a_write(single, launch, library):
    """In Python and Node.js a write is sent through your own client, so that client's `WAIT` covers it."""
    replica = single.start(f"replicaof {HOST} {single.primaries[0].port}")
    me = launch(library, single)
    me.acquire(name="lock", ttl=HOUR)
    for write in (lambda: me.write(key="a", value="1"), lambda: me.transaction(commands=[["INCR", "a"]])):
        eventually(lambda: me.command(words=["WAIT", "1", "100"]) == 1)
        replica.pause()
        write()
        assert me.command(words=["WAIT", "1", "100"]) == 0
        replica.resume()


@on(WithReplicaWait)
def test_an_unconfirmed_write_is_in_doubt(topology, me, name):
    """With `replica-wait-ms`, a write or transaction that a replica does not confirm may or may not have run."""
    key = name + "data"
    me.acquire(name=name, ttl=HOUR)
    assert me.transaction(commands=[["INCR", key], ["INCR", key]]) == [1, 2]
    with topology.hung_replica(), raises(IN_DOUBT):
        me.write(key=key, value="10")
    with topology.hung_replica(), raises(IN_DOUBT):
        me.transaction(commands=[["INCR", key]])
    assert me.transaction(commands=[["INCR", key]]) == [12]
    assert not me.lost()
    me.release()


@on(WithReplicaWait)
def test_an_unconfirmed_transaction_behind_a_fence_is_in_doubt(topology, me, name):
    """With `replica-wait-ms`, a write or transaction that a replica does not confirm may or may not have run."""
    key = name + "data"
    me.acquire_all(names=[name + "1", name + "2"], ttl=HOUR)
    me.fence(port=topology.primaries[0].port)
    assert me.transaction(commands=[["INCR", key]]) == [1]
    with topology.hung_replica(), raises(IN_DOUBT):
        me.transaction(commands=[["INCR", key]])
    assert me.transaction(commands=[["INCR", key]]) == [3]
    me.release()


@on(LinkedWithReplicaWait)
def test_only_ok_confirms(monkeypatch, topology, me):
    """Only the reply `OK` confirms a write or transaction."""
    batch = Batch(topology, me, "writes")
    batch.prepare()
    monkeypatch.setattr(topology.link, "confirmation", b"+QUEUED\r\n")
    with batch.kept_open("replies"):
        deferred = topology.link.count(":DEFER")
    assert bool(deferred) == (me.library in DEFER_WRITES)
    assert sorted(batch.outcome()["results"]) == ["done"] * (SIZE - deferred) + ["in doubt"] * deferred
    with raises(IN_DOUBT):
        me.transaction(commands=[["DEL", batch.key]])
    me.release()


@on(Single, Quorum)
@pytest.mark.parametrize("data", ["plain", "with_module"])
def test_a_fence_elsewhere_rejects_earlier_holders(request, topology, me, rival, name, data):
    """A fence protects data on another Redis, which can load the module at any time."""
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


@on(Single)
def test_a_fence_on_redis_6_leaves_a_demoted_primary(topology, me, name, start_redis_6):
    """After `READONLY`, a fence reconnects to its address, even on Redis 6.2. Node.js leaves that to your client."""
    old, new = start_redis_6(), start_redis_6()
    me.acquire(name=name, ttl=HOUR)
    with closing(Proxy(old)) as address:
        me.fence(port=address.port)
        me.write(key="data", value="before")
        connect(new).set("fence:" + name, connect(old).get("fence:" + name))
        connect(old).replicaof(HOST, new.port)
        address.server = new
        eventually(lambda: connect(old).info("replication")["master_link_status"] == "up")
        if me.library in NODE:
            with raises(r"^\w+: READONLY "):
                me.write(key="data", value="after")
        else:
            with suppress(Failed):  # the write that finds the replica
                me.write(key="data", value="during")
            me.write(key="data", value="after")
            assert connect(new).get("data") == "after"
    me.release()


@on(*WITH_DATA, *FAKES)
def test_a_transfer_is_whole_or_nothing(topology, me, name):
    """A transaction is one request. If a lock is lost, or a command or slot is wrong, nothing changes."""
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
    """A transaction is one request. If a lock is lost, or a command or slot is wrong, nothing changes."""
    me.acquire(name=name)
    with raises("slot"):
        me.transaction(commands=[["INCR", name + "data"], ["INCR", "{b}"]])
    assert me.transaction(commands=[["INCR", name + "data"]]) == [1]
    me.release()


@on(Single)
def test_a_transaction_is_one_request(topology, me, name):
    """A transaction is one request. If a lock is lost, or a command or slot is wrong, nothing changes."""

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


@on(*WITH_DATA)
def test_all_languages_fence_each_other(topology, workers, name):
    """Once a lock has a new holder, in any language, earlier holders' writes are rejected."""
    for earlier, later in itertools.permutations(workers.values(), 2):
        earlier.acquire(name=name)
        topology.take_away(name)
        later.acquire(name=name)
        later.write(key=name + "data", value=later.library)
        with raises("^(Fenced|LockLost)"):
            earlier.transaction(commands=[["SET", name + "data", "late"]])
        assert topology.ask("GET", name + "data") == [later.library]
        later.release()


@on(*WITH_DATA, *FAKES)
def test_a_transaction_that_has_half_run_says_so(topology, me, name):
    """If a command fails after others have run, the error is `PartlyApplied`, never `Fenced`."""
    count, fails = ["INCR", name + "count"], ["LPUSH", name + "count", "1"]
    me.acquire(name=name)
    with raises("^PartlyApplied.*WRONGTYPE"):
        me.transaction(commands=[count, fails, count])
    with raises("^(?!PartlyApplied|Fenced).*WRONGTYPE"):
        me.transaction(commands=[fails, count])
    assert topology.ask("GET", name + "count") == ["1"]
    me.release()


@on(Single)
def test_a_transaction_that_has_half_run_is_never_fenced(topology, me, name):
    """If a command fails after others have run, the error is `PartlyApplied`, never `Fenced`."""
    me.acquire(name=name)
    with raises("^PartlyApplied"):
        me.transaction(commands=[["INCR", name + "count"], ["FENCE.WRITE", name + "none", "1", name + "data", "1"]])
    assert not me.lost()
    me.release()


@on(Single)
def test_a_plain_server_needs_no_braces_and_one_request(topology, me, name, plain):
    """On a standalone server, keys need no hash tag and no additional permissions."""
    data = connect(plain)
    me.acquire(name=name)
    me.fence(port=plain.port)
    data.config_resetstat()
    commands = [["INCR", "a"], ["MSETNX", "b", "1", "c", "1"], ["BITOP", "AND", "d", "a", "b"], ["PUBLISH", "e", "1"]]
    assert me.transaction(commands=commands) == [1, 1, 1, 0]
    assert sum(stats["calls"] for command, stats in data.info("commandstats").items() if "eval" in command) == 1
    me.release()


@on(Single)
def test_a_transaction_needs_only_the_keys_that_it_uses(topology, me, name, plain):
    """On a standalone server, keys need no hash tag and no additional permissions."""
    data = connect(plain)
    data.execute_command("ACL", "SETUSER", "default", "resetkeys", "~fence:*", "~written", "%R~read")
    me.acquire(name=name)
    me.fence(port=plain.port)
    commands = [["STRLEN", "read"], ["BITOP", "NOT", "written", "read"], ["INCR", "written"]]
    assert me.transaction(commands=commands) == [0, 0, 1]
    with raises("may not run|no permissions"):
        me.transaction(commands=[["INCR", "written"], ["INCR", "read"]])
    assert data.get("written") == "1"
    me.release()


@on(Single, only=NODE)
@pytest.mark.parametrize("data", ["plain", "with_module"])
def test_a_key_prefix_makes_no_second_fence(request, topology, me, rival, launch, name, data):
    """Clients that name the same lock share its fence, even if only one of them adds a key prefix."""
    server = request.getfixturevalue(data)
    prefixed = launch(me.library, topology, environment={"KEY_PREFIX": "app:"})
    for (earlier, its_prefix), (later, prefix) in itertools.permutations([(rival, "app:"), (prefixed, "")]):
        earlier.acquire(name=its_prefix + name)
        earlier.fence(port=server.port)
        topology.take_away("app:" + name)
        later.acquire(name=prefix + name)
        later.fence(port=server.port)
        later.write(key=prefix + name, value="new")
        with raises("^Fenced"):
            earlier.write(key=its_prefix + name, value="late")
        assert connect(server).get("app:" + name) == "new"
        later.release()
