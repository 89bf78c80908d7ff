"""No planned or forced failover is led by a sentinel with a slow disk, which would act after the pause."""

import itertools
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
import redis
from fleet import PASSWORD, SentinelFleet, Unit
from hosts import Network
from length import IS_FULL
from manual import blocks
from releases import listed_permissions
from setups import observe
from terminal import Stopped, Terminal
from worker import ROOT

FAILOVER = "Fail over with Sentinel"
HOUR_MS = 3_600_000

pytestmark = pytest.mark.usefixtures("disks")
long = pytest.mark.skipif(not IS_FULL, reason="needs LOCKFENCE_LENGTH=full")


class ShippedFleet(SentinelFleet):
    """Its sentinels use the name that the manual and the chart expect."""

    master = "mymaster"

    def __init__(self, network: Network, *settings: str) -> None:
        super().__init__(network, *settings, sentinel_password=PASSWORD)
        self.await_replicas()
        self.tolerate_pauses()

    def run_chart_script(self, name: str) -> tuple[int, str]:
        """Runs it as in the first pod. The network's folder stands in for the volume, and the script is process 1."""
        addresses = " ".join(server.host.address for server in self.servers)
        pod = [f"ADDRESSES={addresses}", "POD=lockfence-0", "SETUP=safe", "WORKER_PASSWORD=unused", "TMPDIR=."]
        script = ROOT / "packaging/helm/scripts" / name
        start = f"cd() {{ builtin cd {self.network.folder}; }}; export -f cd; exec bash {script}"
        container = ["unshare", "--pid", "--fork", "--mount-proc", "env", *pod]
        return self.run(self.servers[0].host, [*container, "bash", "-c", start])

    def is_failing_over(self) -> bool:
        return any("failover" in each.redis.sentinel_master(self.master)["flags"] for each in self.sentinels)


@contextmanager
def nothing_lost(fleet: ShippedFleet) -> Iterator[None]:
    """Takes locks and writes on every server that allows it. The last primary must have all that was acknowledged."""
    ended = threading.Event()
    tokens: dict[str, int] = {}
    writers: dict[str, Unit] = {}

    def write(server: Unit) -> None:
        for number in itertools.count():
            if ended.wait(0.1):
                return
            name = f"{server}/{number}"
            with suppress(redis.RedisError):
                tokens[name] = server.ask("LOCK.ACQUIRE", name, "me/1", HOUR_MS)
                server.ask("FENCE.CALL", name, tokens[name], "SADD", "written", name)
                writers[name] = server

    with ThreadPoolExecutor() as threads:
        writing = [threads.submit(write, server) for server in fleet.servers]
        try:
            observe(lambda: writers)
            yield
            primary, before = fleet.primary(), len(writers)
            observe(lambda: primary in list(writers.values())[before:])
        finally:
            ended.set()
    for each in writing:
        each.result()
    assert set(writers) <= primary.redis.smembers("written")
    assert {name: primary.ask("FENCE.CHECK", name, token) for name, token in tokens.items()} == tokens


def test_a_failover_is_led_by_a_sentinel_with_a_quick_disk(network: Network) -> None:
    fleet = ShippedFleet(network)
    old, slow = fleet.primary(), fleet.sentinels[0]
    with closing(Terminal(fleet)) as terminal, nothing_lost(fleet):
        slow.slow_mark.touch()
        printed = terminal.paste('lockfence-maintain failover --sentinels "$sentinels"')
        assert f"the sentinel {slow} has a slow disk" in printed
        assert fleet.primary() is not old


@long
def test_a_failover_is_refused_if_all_sentinels_are_slow(network: Network) -> None:
    fleet = ShippedFleet(network)
    with closing(Terminal(fleet)) as terminal:
        terminal.after("CLIENT PAUSE", "echo paused >&2")
        for sentinel in fleet.sentinels:
            sentinel.slow_mark.touch()
        with pytest.raises(Stopped, match="no sentinel can fail over in time") as stopped:
            terminal.follow(FAILOVER)
    assert "paused" not in str(stopped.value)
    assert not fleet.is_failing_over()


def test_a_failover_is_cancelled_if_the_disk_turns_slow_after_the_check(network: Network) -> None:
    fleet = ShippedFleet(network)
    old, slow = fleet.primary(), fleet.sentinels[0]
    with closing(Terminal(fleet)) as terminal, nothing_lost(fleet):
        terminal.after("CLIENT PAUSE", f"touch {slow.slow_mark}")
        with pytest.raises(Stopped, match="its failover is cancelled"):
            terminal.follow(FAILOVER)
        slow.slow_mark.unlink()
        assert not fleet.is_failing_over()
        assert fleet.primary() is old

        terminal.undisturbed()
        terminal.follow(FAILOVER)
        assert fleet.primary() is not old


@long
def test_a_failover_goes_ahead_if_the_disk_cannot_be_checked(network: Network) -> None:
    fleet = ShippedFleet(network)
    rules = listed_permissions("authenticating to the sentinels", "lockfence-maintain")
    for sentinel in fleet.sentinels:
        sentinel.ask("ACL", "SETUSER", "ops", "on", f">{PASSWORD}", *rules)
    first = fleet.sentinels[0]
    command = 'lockfence-maintain failover --sentinels "$sentinels" --sentinel-user ops'
    with closing(Terminal(fleet)) as terminal, nothing_lost(fleet):
        first.ask("ACL", "SETUSER", "ops", "-sentinel|flushconfig", "-sentinel|reset", "-info")
        assert f"cannot check the disk of the sentinel {first}: NOPERM" in terminal.paste(command)

        first.ask("ACL", "SETUSER", "ops", *rules)
        config = first.slow_mark.with_name("config")
        config.unlink()
        config.mkdir()  # not even root can replace it with a file
        assert f"cannot check the disk of the sentinel {first}: ERR" in terminal.paste(command)


def test_the_charts_hand_over_avoids_the_local_sentinel_and_records_the_new_primary(network: Network) -> None:
    fleet = ShippedFleet(network)
    old, slow = fleet.primary(), fleet.sentinels[0]
    addresses = " ".join(server.host.address for server in fleet.servers)
    for name in ("redis.conf", "sentinel.conf"):
        (network.folder / name).write_text(f"# addresses {addresses}\n")
    with nothing_lost(fleet):
        slow.slow_mark.touch()
        code, printed = fleet.run_chart_script("hand-over")
        old.stop()
        slow.slow_mark.unlink()
        new = fleet.primary()
        assert (code, printed.splitlines()[-1]) == (0, f"done: the primary is {new}")
    assert f"replicaof {new.host.address} 6379" in (network.folder / "redis.conf").read_text()


def test_a_forced_failover_is_led_by_a_sentinel_with_a_quick_disk(network: Network) -> None:
    fleet = ShippedFleet(network, "replica-priority 0")
    old, replicas = fleet.primary(), fleet.replicas()
    token = observe(lambda: old.try_lock("me/1"))
    # The sentinels give up on the replicas, and do not try again.
    for sentinel in fleet.sentinels:
        sentinel.ask("SENTINEL", "SET", fleet.master, "failover-timeout", HOUR_MS, "down-after-milliseconds", 3000)
    old.stop(signal.SIGKILL)
    observe(lambda: all(each.redis.sentinel_master(fleet.master)["is_odown"] for each in fleet.sentinels))
    observe(lambda: not fleet.is_failing_over())
    for replica in replicas:
        replica.redis.config_set("replica-priority", 100)
    first, second, healthy = fleet.sentinels
    observe(lambda: all(each["slave-priority"] for each in healthy.redis.sentinel_slaves(fleet.master)))
    first.slow_mark.touch()
    second.slow_mark.touch()

    (force,) = blocks("recovery.md", "If Sentinel promotes no replica")
    code, printed = fleet.run(second.host, ["bash", "-c", force])
    assert (code, printed) == (1, "STOP: use the sentinel on another host\n")
    assert not fleet.is_failing_over()

    assert fleet.run_chart_script("promote-replica") == (0, "done\n")
    first.slow_mark.unlink()
    second.slow_mark.unlink()
    assert observe(lambda: fleet.primary().try_lock("me/1")) == token
