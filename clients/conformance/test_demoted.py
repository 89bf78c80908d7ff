"""Fences without the module, whose primary becomes a replica and keeps its connections and its outdated data."""

import subprocess
from contextlib import ExitStack, closing, suppress

import pytest
from pages import block
from scenario import HOUR, on, raises
from servers import Proxy, Server, eventually, free_port
from sharding_proxy import ShardingProxy
from topologies import HOST, PATIENCE, Cluster, Single, connect, is_primary
from worker import LIBRARIES, NODE, ROOT, Failed


class Endpoint(Proxy):
    """The one address of a managed Redis."""

    def fail_over(self, successor):
        """The successor gets the fences, and a newer value of `data`."""
        old, new = connect(self.server), connect(successor)
        new.mset({key: old.get(key) for key in old.scan_iter()} | {"data": "new"})
        old.replicaof(HOST, free_port())
        self.server = successor


class PlainCluster(Cluster):
    def start(self, *lines):
        return super().start(*lines, plain=True)


@pytest.fixture
def endpoint():
    with closing(Server(plain=True)) as primary, closing(Endpoint(primary)) as address:
        yield address


@on(Single)
@pytest.mark.parametrize("case", ["read", "transaction", "read behind a proxy"])
def test_a_read_leaves_a_demoted_primary(topology, me, name, endpoint, plain, case):
    """A demoted primary answers no read through the fence, even without the module."""

    def read():
        if case == "transaction":
            return me.transaction(commands=[["GET", "data"], ["SET", "other", "1"]])[0]
        return me.call(words=["GET", "data"])

    me.acquire(name=name, ttl=HOUR)
    with ExitStack() as stack:
        address = stack.enter_context(closing(ShardingProxy([endpoint]))) if "proxy" in case else endpoint
        me.fence(port=address.port)
        me.write(key="data", value="old")
        endpoint.fail_over(plain)
        if me.library in NODE:
            with raises(r"^\w+: READONLY "):
                read()
        else:
            with suppress(Failed):  # the request that finds the replica
                assert read() == "new"
            assert read() == "new"
    me.release()


def test_a_read_follows_the_failover_of_a_plain_cluster(single, launch):
    """A demoted primary answers no read through the fence, even without the module."""
    workers = [launch(library, single) for library in LIBRARIES]
    with PlainCluster() as cluster:
        for me in workers:
            me.acquire(name="{a}" + me.library, ttl=HOUR)
            me.fence(topology="cluster", servers=cluster.addresses)
            me.write(key="{a}data", value="old")
        old = connect(cluster.primaries[0])
        cluster.await_replica()
        old.config_set("masteruser", "nobody", "masterauth", "wrong")  # keeps its data outdated
        cluster.fail_over()
        eventually(lambda: not is_primary(old))
        cluster.ask("SET", "{a}data", "new")
        for me in workers:
            assert me.call(words=["GET", "{a}data"]) == "new", me


NODE_PROGRAM = """
import {{ once }} from 'node:events';
import Redis from 'ioredis';
import {{ Lockfence }} from 'lockfence';
import {{ createClient }} from 'redis';
const url = 'redis://127.0.0.1:{data}';
{connect}
const lock = await new Lockfence(new Redis({locks}, '127.0.0.1')).acquire('lock');
const fence = await lock.fence(data);
await fence.write('data', 'old');
console.log('ready');
await once(process.stdin, 'data');
const copy = async () => fence.call('APPEND', 'copy', await fence.call('GET', 'data'));
await {request};
process.exit();
"""


@pytest.mark.parametrize("driver", NODE)
def test_the_advice_for_node_reconnects(with_module, endpoint, plain, driver):
    """After `READONLY`, a fence reconnects to its address, even on Redis 6.2. Node.js leaves that to your client."""
    page = "clients/node/DRIVERS.md"
    if driver == "ioredis":
        parts = {"connect": block(page, "js", "reconnectOnError"), "request": "copy()"}
    else:
        client = "const data = await createClient({ url }).connect();"
        parts = {"connect": client + block(page, "js", "reconnects"), "request": "reconnecting(copy).catch(copy)"}
    program = NODE_PROGRAM.format(locks=with_module.port, data=endpoint.port, **parts)
    command = ["node", "--input-type=module", "-e", program]
    with subprocess.Popen(command, cwd=ROOT / "clients/node", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
        try:
            assert node.stdout.readline() == b"ready\n"
            endpoint.fail_over(plain)
            node.communicate(b"\n", PATIENCE)
        finally:
            node.kill()
    assert (node.returncode, connect(plain).get("copy")) == (0, "new")
