"""The steps of docs/upgrading.md on stock servers, from the previous release, while all libraries share one lock."""

import itertools
import json
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from length import IS_FULL
from released_workers import program_of
from releases import released_module
from scenario import HOUR, let_go, libraries_for
from servers import eventually
from topologies import HOST, PATIENCE, Cluster, Quorum, Sentinel, Single, connect, is_primary
from worker import ROOT, TARGET, Failed

LOCK, JOURNAL = "lock:{a}", "{a}:journal"
TTL = 60_000  # as the manual advises with replicas
TURNS_BETWEEN_STEPS = 5
AFTER_READY = 10  # seconds, as in "Restart the servers by hand"
UPTIME = 30  # seconds, as in "Before you stop a server"


class Load:
    """Each turn reads the length of the journal, and appends it with its token. A quorum needs a server for `data`."""

    def __init__(self, workers, data):
        self.workers, self.data = workers, data
        self.turns = Counter()
        self.acknowledged = []
        self.is_over = threading.Event()

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(len(self.workers)) as threads:
            self.runs = [threads.submit(self.lead, library) for library in self.workers]
            try:
                yield
            finally:
                self.is_over.set()
        for run in self.runs:
            run.result()

    def lead(self, library):
        while not self.is_over.wait(0.02):
            with suppress(Failed):  # the journal is the judge
                self.take_a_turn(self.workers[library])

    def take_a_turn(self, worker):
        token = worker.acquire(name=LOCK, ttl=TTL, wait=1000 * PATIENCE // 2)
        try:
            if self.data:
                worker.fence(port=self.data.port)
            entry = f"{worker.call(words=['LLEN', JOURNAL])} {token}"
            worker.call(words=["RPUSH", JOURNAL, entry])
            self.acknowledged.append(entry)
            self.turns[worker] += 1
        finally:
            let_go(worker)

    def await_progress(self):
        goals = {worker: self.turns[worker] + TURNS_BETWEEN_STEPS for worker in self.workers.values()}

        def is_reached():
            assert not [run.result() for run in self.runs if run.done()]
            return all(self.turns[worker] >= goal for worker, goal in goals.items())

        eventually(is_reached, 2 * PATIENCE)


def maintain(*arguments):
    command = [ROOT / "packaging/lockfence-maintain", *arguments]
    return subprocess.run(command, timeout=2 * PATIENCE, check=False).returncode == 0


def stop(server):
    server.process.terminate()
    server.process.wait(PATIENCE)


def restart_replica(topology, replica):
    stop(replica)
    if isinstance(topology, Sentinel):  # `start` discards the line that the sentinels have written
        replica.options = (f"replicaof {HOST} {topology.primaries[0].port}",)
    replica.start()
    eventually(lambda: maintain("ready", f"{HOST}:{replica.port}"))
    time.sleep(AFTER_READY)


def fail_over(topology):
    if isinstance(topology, Sentinel):
        assert maintain("failover", "--sentinels", ",".join(f"{HOST}:{port}" for port in topology.addresses))
    else:
        assert maintain("failover", f"{HOST}:{topology.replica.port}")
    assert is_primary(topology.clients[topology.replica])
    topology.primaries, topology.replica = [topology.replica], topology.primaries[0]


def restart_with_failover(topology, load):
    restart_replica(topology, topology.replica)
    load.await_progress()
    fail_over(topology)
    load.await_progress()
    restart_replica(topology, topology.replica)
    load.await_progress()
    assert topology.clients[topology.primaries[0]].info("lockfence")["lockfence_replica_wait_state"] == "ok"


def restart_single(topology, load):
    topology.ask("CONFIG", "SET", "save", "3600 1")  # as on a stock server
    stop(topology.primaries[0])
    topology.primaries[0].start()
    load.await_progress()


def restart_quorum(topology, load):
    nodes = [f"--node=redis://{HOST}:{port}" for port in topology.addresses]
    for upgraded, server in enumerate(topology.primaries):
        eventually(lambda: min(info["uptime_in_seconds"] for info in topology.ask("INFO")) >= UPTIME)
        report = subprocess.run([TARGET / "debug/lockfence", "doctor", "--json", *nodes], capture_output=True).stdout
        findings = json.loads(report)["findings"]
        assert [finding["check"] for finding in findings] == ["version"] * (len(nodes) - upgraded), findings
        stop(server)
        server.start()
        load.await_progress()


class QuorumWithFsync(Quorum):
    def build(self):
        self.entries = self.primaries = [self.start("appendonly yes", "appendfsync always") for _ in range(3)]


RESTARTS = {
    Single: restart_single,
    Sentinel: restart_with_failover,
    Cluster: restart_with_failover,
    QuorumWithFsync: restart_quorum,
}


@pytest.fixture(params=RESTARTS)
def released_servers(request):
    """A server that restarts loads today's module."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LOCKFENCE_MODULE", released_module())
        with request.param() as topology:
            patch.undo()
            yield topology


@pytest.mark.skipif(not IS_FULL, reason="it takes minutes: set LOCKFENCE_LENGTH=full")
def test_an_upgrade_under_load_loses_no_lock_and_no_write(released_servers, launch, plain):
    topology = released_servers
    libraries = libraries_for(type(topology))
    data = plain if isinstance(topology, Quorum) else None
    load = Load({library: launch(library, topology, program=program_of(library)) for library in libraries}, data)
    detached = {}
    for library, old in load.workers.items():
        detached[library] = old.acquire(name=f"{LOCK}:{library}:job", ttl=HOUR), old.detach()

    with load.running():
        load.await_progress()
        for library in libraries:
            load.workers[library] = launch(library, topology)
            load.await_progress()

        holders = {library: launch(library, topology) for library in libraries}
        for library, holder in holders.items():
            holder.acquire(name=f"{LOCK}:{library}:held", ttl=TTL)
        RESTARTS[type(topology)](topology, load)

    for library, holder in holders.items():
        assert not holder.lost(), library
        holder.release()
        token, text = detached[library]
        assert holder.resume(text=text) == token

    with connect(data or topology.primaries[0]) as client:
        journal = client.lrange(JOURNAL, 0, -1)
    assert set(load.acknowledged) <= set(journal), "a write was lost"
    lengths, tokens = zip(*(map(int, entry.split()) for entry in journal), strict=True)
    assert list(lengths) == list(range(len(journal))), "a write was repeated, or two holders overlapped"
    assert all(earlier < later for earlier, later in itertools.pairwise(tokens))
