"""A key-by-key migration of a slot, in the steps of `redis-cli --cluster reshard`."""

import pytest
from redis.crc import REDIS_CLUSTER_HASH_SLOTS
from servers import eventually, free_port
from topologies import HOST, Topology, connect, installed_server


class Migration:
    """Begins to move the slot of `key`. As a context manager, it finishes at the end of the block."""

    def __init__(self, source, target, key):
        self.port = target.port
        self.source, self.target = connect(source).execute_command, connect(target).execute_command
        self.slot = self.source("CLUSTER", "KEYSLOT", key)
        self.target("CLUSTER", "SETSLOT", self.slot, "IMPORTING", self.source("CLUSTER", "MYID"))
        self.source("CLUSTER", "SETSLOT", self.slot, "MIGRATING", self.target("CLUSTER", "MYID"))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.finish()

    def move(self, *keys):
        if keys:
            self.source("MIGRATE", HOST, self.port, "", 0, 30_000, "KEYS", *keys)

    def finish(self):
        self.move(*self.source("CLUSTER", "GETKEYSINSLOT", self.slot, 1000))
        for node in (self.target, self.source):
            node("CLUSTER", "SETSLOT", self.slot, "NODE", self.target("CLUSTER", "MYID"))


class TwoShards(Topology):
    """A cluster whose slots move from `source` to `target`. Each test takes a slot of its own."""

    kind = "cluster"

    def __init__(self, server, plain=False):
        super().__init__()
        self.name = server
        self.program = None if server == "system" else installed_server(server)
        self.plain = plain
        self.tags = (f"{{{number}}}" for number in range(1000))

    def build(self):
        self.source, self.target = self.entries = [self.start_node() for _ in range(2)]
        self.primaries = [self.source]
        source, target = nodes = [self.clients[server].execute_command for server in self.entries]
        source("CLUSTER", "ADDSLOTS", *range(1, REDIS_CLUSTER_HASH_SLOTS))
        target("CLUSTER", "ADDSLOTS", 0)
        for epoch, node in enumerate(nodes, 1):
            node("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        bus = target("CLUSTER", "NODES").split()[1].split("@")[1].split(",")[0]
        source("CLUSTER", "MEET", HOST, self.target.port, bus)
        eventually(lambda: all("cluster_state:ok" in node("CLUSTER", "INFO") for node in nodes))

    def start_node(self):
        # A plain server may be Redis 6, which chooses its bus port itself.
        bus = "" if self.plain else f"cluster-port {free_port()}"
        debug = "" if self.name == "redis-6.2" else "enable-debug-command yes"
        with pytest.MonkeyPatch.context() as patch:
            if self.program:
                patch.setenv("REDIS_SERVER", self.program)
            return self.start("cluster-enabled yes", bus, debug, plain=self.plain)

    def migrating(self, key):
        return Migration(self.source, self.target, key)
