"""lockfence-maintain waits only for a real fault, and names it."""

import os
import select
import signal
import subprocess
import time

import pytest
from fleet import ClusterFleet, Fleet, SentinelFleet
from hosts import Network, send_signal
from setups import observe
from topologies import PATIENCE, installed_server

ENDLESS = 600  # seconds


class Task:
    """A failover that runs while the test goes on."""

    def __init__(self, fleet: Fleet, *replica: str) -> None:
        arguments = replica or ["--sentinels", ",".join(fleet.addresses())]
        # A test that runs in the background inherits that SIGINT is ignored.
        command = ["env", "--default-signal", "lockfence-maintain", "failover", *arguments]
        host = fleet.network.add_host()
        self.process = host.spawn(command, env=fleet.environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.printed = ""

    def await_text(self, text: str) -> None:
        while text not in self.printed:
            assert self.prints_within(PATIENCE), f"no {text!r} after:\n{self.printed}"

    def prints_within(self, seconds: float) -> bool:
        if not select.select([self.process.stdout], [], [], seconds)[0]:
            return False
        text = os.read(self.process.stdout.fileno(), 4096).decode()
        self.printed += text
        return bool(text)

    def await_end(self) -> None:
        self.await_text("done: the primary is")
        assert self.process.wait(PATIENCE) == 0


def test_a_task_ends_after_a_failover_of_valkey_and_during_a_backup(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDIS_SERVER", installed_server("valkey-9.1"))
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    fleet.crash_and_return()
    fleet.begin_backup(ENDLESS)
    Task(fleet).await_end()


def test_a_failover_in_a_cluster_ends_during_a_backup(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=8)
    fleet.await_replicas(1)
    (replica,) = fleet.replicas()
    fleet.begin_backup(ENDLESS)
    Task(fleet, replica.address).await_end()


def test_a_failover_waits_if_all_sentinels_have_stalled(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    first, second, third = fleet.sentinels
    with first.paused(), second.paused(), third.paused():
        time.sleep(2.5)  # a sentinel notices a stall of over 2 s
    observe(lambda: all(sentinel.redis.info()["sentinel_tilt"] for sentinel in fleet.sentinels))
    task = Task(fleet)
    task.await_text("TILT")
    task.await_end()


def test_a_wait_stops_when_its_primary_is_replaced(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    old, (replica, successor) = fleet.primary(), fleet.replicas()
    replica.stop()
    task = Task(fleet)
    task.await_text("waiting until")
    old.ask("FAILOVER", "TO", successor.host.address, successor.port)
    task.await_text(f"STOPPED: {old} is no longer the primary")
    assert task.process.wait(PATIENCE) == 1


def test_a_wait_names_each_cause_once(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    replica, (first, _, last) = fleet.replicas()[0], fleet.sentinels
    replica.stop()
    began, task = time.monotonic(), Task(fleet)
    task.await_text("still waiting")
    assert time.monotonic() - began > 29
    cause = f"the sentinel {first} cannot reach the replica {replica}"
    task.await_text(cause)
    task.prints_within(4)
    assert task.printed.count(cause) == 1

    last.stop()
    replica.start()
    task.await_text(f"cannot reach the sentinel {last}")
    last.start()
    task.await_end()


def test_a_wait_names_a_server_that_hangs_and_ends_at_ctrl_c(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=ENDLESS // 10)
    fleet.await_replicas(1)
    (replica,), other = fleet.replicas(), fleet.other_primaries[1]
    with other.paused():
        task = Task(fleet, replica.address)
        task.await_text(f"{other} does not answer in time")
        task.prints_within(3)  # the next request hangs by then
        send_signal(task.process, signal.SIGINT)
        assert task.process.wait(PATIENCE) == -signal.SIGINT
