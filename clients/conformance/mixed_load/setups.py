"""The servers under the load, and their faults."""

from collections.abc import Iterator
from random import Random
from uuid import uuid4

import redis
from servers import Server, eventually
from topologies import Cluster, Quorum, Single, Topology, WithReplicaWait, as_map

from .plan import NAMES, OCCUPIED, Kind
from .transcript import Transcript

Steps = Iterator[float]
"""A fault yields how many seconds the load goes on before its next step."""


class Setup(Topology):
    """No fault here loses a lease, so no fault excuses two holders."""

    kinds: tuple[Kind, ...] = ("writer", "reader", "group", "semaphore")

    def __init__(self) -> None:
        super().__init__()
        self.transcripts: dict[Server, Transcript] = {}
        self.killed: set[str] = set()  # the addresses of the connections that a fault has killed

    def __enter__(self) -> "Setup":
        super().__enter__()
        self.transcripts = {server: Transcript(server) for server in self.lock_servers}
        for server in self.lock_servers:
            if OCCUPIED in self.locks_at(server):
                self.clients[server].execute_command("LOCK.ACQUIRE", OCCUPIED, "occupant", 86_400_000)
        return self

    def __exit__(self, *_: object) -> None:
        for transcript in self.transcripts.values():
            transcript.close()
        super().__exit__()

    @property
    def lock_servers(self) -> list[Server]:
        return self.primaries

    def start(self, *lines: str) -> Server:
        # Only the process dies, so the AOF needs no fsync.
        return super().start(*lines, "appendonly yes", "appendfsync no")

    def await_recovery(self) -> None:
        eventually(lambda: all(map(self._has_loaded, self.lock_servers)))

    def forget_round(self) -> None:
        self.killed.clear()
        for transcript in self.transcripts.values():
            transcript.clear()

    def complete_transcripts(self) -> None:
        """Waits until they have all the commands that have run so far."""
        mark = uuid4().hex
        for server in self.transcripts:
            self.clients[server].echo(mark)
        eventually(lambda: all(transcript.contains(mark) for transcript in self.transcripts.values()))

    def locks_at(self, server: Server) -> dict[str, dict]:
        """`LOCK.INFO … FULL` of each of the load's locks that belongs on this server."""
        pipeline = self.clients[server].pipeline(transaction=False)
        for name in NAMES:
            pipeline.execute_command("LOCK.INFO", name, "FULL", "COUNT", 0)
        replies = zip(NAMES, pipeline.execute(raise_on_error=False), strict=True)
        return {name: as_map(reply) for name, reply in replies if not isinstance(reply, redis.exceptions.MovedError)}

    def no_fault(self, _: Random) -> Steps:
        yield from ()

    def kill_connections(self, random: Random) -> Steps:
        """A pause before the kill leaves many requests unanswered."""
        for _ in range(4):
            yield random.uniform(0.3, 1)
            server = random.choice(self.lock_servers)
            client = self.clients[server]
            if random.random() < 0.5:
                client.client_pause(200, all=False)
                yield 0.05
            pipeline = client.pipeline(transaction=False)
            for victim in self._note_victims(server):
                pipeline.client_kill_filter(victim, skipme=True)
            pipeline.client_unpause().execute()

    def restart(self, random: Random) -> Steps:
        yield random.uniform(0.5, 2)
        server = random.choice(self.lock_servers)
        self._note_victims(server)
        server.kill()
        self.transcripts[server].close()
        yield random.uniform(0, 1)
        server.start()
        self.transcripts[server].follow()

    def abandon_lease(self, random: Random) -> Steps:
        """Takes a slot of a semaphore, and never releases it."""
        self.ask("LOCK.ACQUIRE", "slots:5", "abandoned", 600_000, "LIMIT", 5, "WAIT", 0)
        yield 0

    def _note_victims(self, server: Server) -> list[str]:
        """Returns the IDs of the server's clients, except for the transcript's MONITOR."""
        victims = [client for client in self.clients[server].client_list("normal") if "O" not in client["flags"]]
        self.killed |= {victim["addr"] for victim in victims}
        return [victim["id"] for victim in victims]

    def _has_loaded(self, server: Server) -> bool:
        return not self.clients[server].info("persistence")["loading"]


class OneServer(Setup, Single):
    pass


class ThreeServers(Setup, Quorum):
    kinds = ("writer", "reader", "group")  # a quorum has no semaphores


class WaitingForReplicas(Setup, WithReplicaWait):
    def await_recovery(self) -> None:
        super().await_recovery()
        self.await_replicas()


class TwoShards(Setup, Cluster):
    @property
    def lock_servers(self) -> list[Server]:
        return [server for server in self.servers if server is not self.replica]

    def start(self, *lines: str) -> Server:
        # After a slow restart, a promoted replica could lack a lease.
        return super().start(*lines, "cluster-replica-no-failover yes")

    def await_recovery(self) -> None:
        super().await_recovery()
        clients = [self.clients[server] for server in self.lock_servers]
        eventually(lambda: all("cluster_state:ok" in client.execute_command("CLUSTER", "INFO") for client in clients))
