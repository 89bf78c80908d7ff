"""A slot moves between a reply and its confirmation. The old primary still confirms, by a key in another slot."""

import pytest
import redis
import redis.asyncio
import valkey
import valkey.asyncio
from redis.crc import key_slot
from servers import eventually, free_port, state
from test_custom_clients import add, run

from lockfence import Fence, Fenced
from lockfence.transport.coroutines import resolved
from lockfence.transport.locks.receipts import Receipts
from lockfence.transport.writes.write import Write

pytestmark = pytest.mark.long

LOCK, DATA = "lock:{acct:42}:main", "{acct:42}:balance"
SLOT = key_slot(LOCK.encode())
IN_SLOT_0 = "{3560}"
USER = "user worker on >secret ~lock:{acct:*}:main ~{acct:*}:* +@all"
KINDS = [redis.RedisCluster, redis.asyncio.RedisCluster, valkey.ValkeyCluster, valkey.asyncio.ValkeyCluster]


def cluster(server, *words):
    return server.client(protocol=2).execute_command("CLUSTER", *words)


@pytest.fixture
def nodes(start):
    """The first has the lock's slot, and only one other."""
    buses = free_port(), free_port()
    options = ("cluster-enabled yes", "cluster-announce-ip 127.0.0.1", USER)
    nodes = [start(*options, f"cluster-port {bus}") for bus in buses]
    for epoch, node in enumerate(nodes, 1):
        cluster(node, "SET-CONFIG-EPOCH", epoch)
    cluster(nodes[0], "ADDSLOTS", 0, SLOT)
    cluster(nodes[1], "ADDSLOTSRANGE", 1, SLOT - 1, SLOT + 1, 16383)
    cluster(nodes[0], "MEET", "127.0.0.1", nodes[1].port, buses[1])
    for node in nodes:
        node.client().config_set("lockfence.replica-wait-ms", 2000)
    eventually(lambda: all(b"cluster_state:ok" in cluster(node, "INFO") and state(node) != "paused" for node in nodes))
    return nodes


def move(old, new, is_finished):
    cluster(new, "SETSLOT", SLOT, "IMPORTING", cluster(old, "MYID"))
    cluster(old, "SETSLOT", SLOT, "MIGRATING", cluster(new, "MYID"))
    old.client().migrate("127.0.0.1", new.port, cluster(old, "GETKEYSINSLOT", SLOT, 10), 0, 60_000)
    if is_finished:
        for node in (new, old):
            cluster(node, "SETSLOT", SLOT, "NODE", cluster(new, "MYID"))


def connect(kind, nodes):
    return kind("127.0.0.1", nodes[0].port, username="worker", password="secret")


def before_the_confirmation(client, event):
    execute, events = client.execute_command, [event]

    def execute_command(*words, **options):
        if "CONFIRM" in words and events:
            events.pop()()
        return execute(*words, **options)

    client.execute_command = execute_command
    return client


@pytest.mark.parametrize("is_finished", [True, False])
@pytest.mark.parametrize("kind", KINDS)
def test_a_transaction(nodes, kind, is_finished):
    async def work(lock):
        assert await add(lock, DATA) == [1]
        assert cluster(nodes[1], "COUNTKEYSINSLOT", SLOT) == 2

    run(before_the_confirmation(connect(kind, nodes), lambda: move(*nodes, is_finished)), LOCK, work)


@pytest.mark.parametrize("kind", KINDS[:2])
def test_a_moved_slot_is_no_failover_for_a_write_whose_reply_is_under_way(nodes, kind, monkeypatch):
    """The old primary answers only after the write has seen the slot's new address."""
    (old, new), check = nodes, Write._check

    def check_after_the_move(write):
        if write._primary()[1] == old.port:
            for node in (new, old):
                cluster(node, "SETSLOT", 0, "NODE", cluster(new, "MYID"))
            return check(write)
        try:
            return check(write)
        finally:
            old.client().client_unpause()

    async def work(lock):
        monkeypatch.setattr(Write, "_check", check_after_the_move)
        old.client().client_pause(60_000, all=False)
        with pytest.raises(Fenced, match="no lock or fence"):  # the answer of the new primary
            await resolved(Fence(lock.redis, IN_SLOT_0, 1).write(IN_SLOT_0 + "data", 1))

    run(kind("127.0.0.1", old.port, socket_timeout=60), LOCK, work)


def test_a_transaction_stays_in_doubt_if_no_other_slot_is_allowed(nodes):
    async def work(lock):
        with pytest.raises(redis.ConnectionError, match=r"another primary.*may or may not have run"):
            await add(lock, DATA)

    nodes[0].client().execute_command("ACL", "SETUSER", "worker", "resetkeys", f"~{LOCK}", f"~{DATA}")
    run(before_the_confirmation(connect(redis.RedisCluster, nodes), lambda: move(*nodes, True)), LOCK, work)


@pytest.mark.parametrize(("kind", "is_finished"), [(redis.RedisCluster, False), (redis.asyncio.RedisCluster, True)])
def test_a_deferred_renewal(nodes, kind, is_finished, monkeypatch):
    def move_and_add(*arguments):
        monkeypatch.undo()
        move(*nodes, is_finished)
        Receipts.add(*arguments)

    async def work(lock):
        monkeypatch.setattr("lockfence.transport.locks.deferral.MOST_HELD", 0)
        monkeypatch.setattr(Receipts, "add", move_and_add)
        assert await resolved(lock.extend())
        assert cluster(nodes[1], "COUNTKEYSINSLOT", SLOT) == 1

    run(connect(kind, nodes), LOCK, work)
