"""The ways to run servers for locks, and the faults of each."""

import subprocess
import time
from contextlib import contextmanager

import redis
from redis.crc import REDIS_CLUSTER_HASH_SLOTS
from servers import ROOT, Server, eventually, free_port

from lockfence.protocol.order import rank

HOST = "127.0.0.1"
PATIENCE = 60  # seconds, for a result that must come


def installed_server(name: str) -> str:
    """The program of a server of `scripts/servers`, for the variable `REDIS_SERVER`."""
    return subprocess.check_output([ROOT / "scripts/servers", name], text=True).split(maxsplit=2)[2].strip()


def connect(server):
    return redis.Redis(HOST, server.port, protocol=2, decode_responses=True, socket_timeout=PATIENCE, retry=None)


def as_map(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True)) if reply else {}


def succeeds(request):
    try:
        request()
    except redis.ResponseError:
        return False
    return True


def is_primary(client):
    try:
        return client.info("replication")["role"] == "master"
    except redis.ConnectionError:  # Sentinel disconnects the clients of the server that it promotes
        return False


def await_replication(server, replicas):
    """Waits until so many replicas have all that the server has now."""
    with connect(server) as primary:
        primary.incr("{a}:replicated")
        eventually(lambda: primary.wait(replicas, 1000) >= replicas)


class Topology:
    """Workers connect to `entries`. `primaries` have the locks whose names contain `{a}`."""

    libraries = None  # a fake belongs to one library
    is_observed = False  # whether the workers that scenarios share have an observer

    def __init__(self):
        self.servers, self.entries, self.primaries = [], [], []
        self.clients = {}  # by server: tests ask often, and a new client costs more than its request

    def __enter__(self):
        try:
            self.build()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for server in self.servers:
            self.clients[server].close()
            server.close()

    @property
    def addresses(self):
        return [str(entry.port) for entry in self.entries]

    def start(self, *lines, **options):
        server = Server(*lines, **options)
        self.servers.append(server)
        self.clients[server] = connect(server)
        return server

    def ask(self, *command):
        return [self.clients[server].execute_command(*command) for server in self.primaries]

    def count(self, name, field):
        return sum(as_map(reply).get(field) or 0 for reply in self.ask("LOCK.INFO", name))

    def await_waiters(self, name, count):
        eventually(lambda: self.count(name, "waiters") == count)

    def occupy(self, name):
        """Takes a lock without a library. Returns the function that releases it."""
        assert all(self.ask("LOCK.ACQUIRE", name, "occupant", 3_600_000))
        return lambda: self.ask("LOCK.RELEASE", name, "occupant")

    def take_away(self, name):
        """Breaks the lock of the present holder, and not that of a waiter that follows it."""
        for server, reply in zip(self.primaries, self.ask("LOCK.INFO", name), strict=True):
            if reply:
                self.clients[server].execute_command("LOCK.BREAK", name, "MAXTOKEN", as_map(reply)["counter"])


class Single(Topology):
    kind = "single"

    def build(self):
        self.entries = self.primaries = [self.start()]


class Quorum(Topology):
    kind = "quorum"

    def build(self):
        self.entries = self.primaries = [self.start() for _ in range(3)]

    def in_order(self, name):
        """The servers, in the order of that lock."""
        return sorted(self.primaries, key=lambda server: rank(name.encode(), f"{HOST}:{server.port}/0"))

    def at(self, server, *command):
        return self.clients[server].execute_command(*command)

    def state(self, server, name):
        return as_map(self.at(server, "LOCK.INFO", name))


class WithReplicaWait(Topology):
    """A primary that holds its replies until both replicas have the change."""

    kind = "single"

    def build(self):
        self.entries = self.primaries = [primary] = [self.start("lockfence.replica-wait-ms 60000")]
        self.replicas = [self.start(f"replicaof {HOST} {primary.port}") for _ in range(2)]
        self.await_replicas()

    def await_replicas(self):
        def are_counted():
            info = self.clients[self.primaries[0]].info("lockfence")
            return (info["lockfence_replicas_counted"], info["lockfence_replica_wait_state"]) == (2, "ok")

        eventually(are_counted)

    @contextmanager
    def hung_replica(self):
        self.replicas[0].pause()
        try:
            yield
        finally:
            self.replicas[0].resume()
        # The primary may not have noticed the lag yet, and would do so after its state was read.
        await_replication(self.primaries[0], replicas=2)
        self.await_replicas()


class Replicated(Topology):
    def await_replica(self):
        await_replication(self.primaries[0], replicas=1)

    def await_holders(self, names):
        """Waits until the holder of each lock renews or checks it at the present primary."""
        missing, end = set(names), time.monotonic() + PATIENCE
        with connect(self.primaries[0]) as primary, primary.monitor() as monitor:
            while missing:
                assert time.monotonic() < end, f"the holders of {missing} did not follow"
                command, *arguments = monitor.next_command()["command"].split()
                if command in ("LOCK.EXTEND", "FENCE.CHECK"):
                    missing.discard(arguments[0])

    def fail_over(self):
        """Promotes the replica without the help of the primary, which may hang or go on answering."""
        self.promote()
        eventually(lambda: is_primary(self.clients[self.replica]))
        self.primaries = [self.replica]


class Sentinel(Replicated):
    kind = "sentinel"

    def build(self):
        primary = self.start()
        self.primaries = [primary]
        self.replica = self.start(f"replicaof {HOST} {primary.port}")
        self.await_replica()
        self.entries = [self.start(f"sentinel monitor main {HOST} {primary.port} 2", sentinel=True) for _ in range(3)]
        eventually(lambda: all(self.clients[entry].info()["master0"]["sentinels"] == 3 for entry in self.entries))

    def promote(self):
        sentinel = connect(self.entries[0])
        eventually(lambda: succeeds(lambda: sentinel.execute_command("SENTINEL", "FAILOVER", "main")))


class Cluster(Replicated):
    kind = "cluster"

    def build(self):
        buses = [free_port() for _ in range(3)]
        other, primary, self.replica = self.entries = [
            self.start("cluster-enabled yes", f"cluster-port {bus}") for bus in buses
        ]
        self.primaries = [primary]
        clients = [connect(entry) for entry in self.entries]
        half = REDIS_CLUSTER_HASH_SLOTS // 2
        connect(other).execute_command("CLUSTER", "ADDSLOTSRANGE", 0, half - 1)
        connect(primary).execute_command("CLUSTER", "ADDSLOTSRANGE", half, 2 * half - 1)
        for epoch, client in enumerate(clients, 1):
            client.execute_command("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for index, client in enumerate(clients):
            client.execute_command("CLUSTER", "MEET", HOST, self.entries[index - 1].port, buses[index - 1])
        primary_id = connect(primary).execute_command("CLUSTER", "MYID")
        eventually(lambda: succeeds(lambda: clients[2].execute_command("CLUSTER", "REPLICATE", primary_id)))
        eventually(lambda: all("cluster_state:ok" in client.execute_command("CLUSTER", "INFO") for client in clients))
        eventually(lambda: all("slave" in client.execute_command("CLUSTER", "NODES") for client in clients))
        self.await_replica()

    def promote(self):
        connect(self.replica).execute_command("CLUSTER", "FAILOVER", "TAKEOVER")
