"""The values that fenced commands return."""

from scenario import on, raises
from topologies import Single, connect
from worker import NODE, PYTHON

DATA = [
    "HSET hash z 1 y 2 x 3 w 4",
    "ZADD scores 70 ann 1.5 bob",
    "SADD set 3 2 1",
    "XADD stream 1-1 field value",
    "GEOADD places 13.25 38.5 here",
]
READS = [
    "HGETALL hash",
    "HGETALL missing",
    "HMGET hash z missing",
    "GET missing",
    "SMEMBERS set",
    "ZSCORE scores ann",
    "ZSCORE scores missing",
    "ZMSCORE scores bob missing",
    "ZRANGE scores 0 -1 WITHSCORES",
    "XREAD STREAMS stream 0",
    "GEOPOS places here missing",
]
LARGEST = 2**63 - 1


def ways(me, name, plain):
    """Lets `me` write through the module first, and then in each way that needs the script."""
    me.acquire(name=name)
    yield "lock"
    me.fence(port=plain.port)
    yield "fence"
    me.release()
    me.acquire_all(names=[name + "1", name + "2"])
    if me.library in ("go", "rust"):  # their groups write through a fence
        me.fence()
    yield "group"
    me.release()


def on_both(topology, plain, *commands):
    for client in (topology.clients[topology.primaries[0]], connect(plain)):
        for command in commands:
            client.execute_command(*command.split())


def assert_same_replies(topology, me, name, plain):
    on_both(topology, plain, "DEL hash scores set stream places", *DATA)
    replies = {}
    for way in ways(me, name, plain):
        replies[way] = [me.call(words=read.split()) for read in READS]
        assert me.transaction(commands=[["HGETALL", "hash"], ["ZSCORE", "scores", "ann"]]) == [list("z1y2x3w4"), "70"]
    assert replies["fence"] == replies["lock"]
    assert replies["group"] == replies["lock"]


@on(Single)
def test_a_call_has_one_reply(topology, me, name, plain):
    """`call` returns the same value through a lock, a group or any fence. A transaction returns RESP2 types."""
    assert_same_replies(topology, me, name, plain)


@on(Single, only=("threads", *NODE, "go"))
def test_a_call_has_one_reply_in_resp2(topology, me, launch, name, plain):
    """`call` returns the same value through a lock, a group or any fence. A transaction returns RESP2 types."""
    assert_same_replies(topology, launch(me.library, topology, environment={"RESP2": "1"}), name, plain)


def assert_exact_counters(topology, me, name, plain, kind):
    for way in ways(me, name, plain):
        on_both(topology, plain, f"SET counter {LARGEST - 2}", f"HSET counters low {-(2**53)}")
        assert me.call(words=["incr", "counter"]) == kind(LARGEST - 1), way
        commands = [["INCR", "counter"], ["HINCRBY", "counters", "low", "-1"], ["GET", "counter"]]
        assert me.transaction(commands=commands) == [kind(LARGEST), kind(-(2**53) - 1), str(LARGEST)], way
        with raises("^(PartlyApplied|Incomplete).*all commands have run"):
            me.transaction(commands=[["BITFIELD", "counter", "GET", "i64", "0"], ["SET", "counter", "0"]])
        assert me.call(words=["GET", "counter"]) == "0"


@on(Single, only=(*PYTHON, "rust", "go", "lettuce", "jedis"))
def test_a_large_integer_is_exact(topology, me, name, plain):
    """An integer in a reply is exact, or the error says that the commands have run."""
    assert_exact_counters(topology, me, name, plain, int)


@on(Single, only=NODE)
def test_node_needs_strings_for_a_large_integer(topology, me, launch, name, plain):
    """An integer in a reply is exact, or the error says that the commands have run."""
    on_both(topology, plain, f"SET counter {2**53}")
    for _ in ways(me, name, plain):
        with raises("^PartlyApplied.*have run.*stringNumbers"):
            me.call(words=["INCR", "counter"])
        with raises("^PartlyApplied.*have run.*stringNumbers"):
            me.transaction(commands=[["INCR", "counter"]])
    with_strings = launch(me.library, topology, environment={"STRING_NUMBERS": "1"})
    assert_exact_counters(topology, with_strings, name, plain, str)
