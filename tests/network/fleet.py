"""Hosts that run their servers as systemd would, with a password and the settings that docs/replicas.md advises."""

import logging
import os
import random
import signal
import subprocess
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path

import redis
from hosts import Host, Network, Process, send_signal
from manual import blocks
from nodes import Node, Server, cluster_settings, version_of
from servers import module
from setups import Setup, observe
from topologies import PATIENCE, as_map
from worker import ROOT, TARGET

PASSWORD = "s3cret"
BALLAST = 200  # keys, which a slow sync spreads its time over


def keeps_old_reports() -> bool:
    """Whether the server under test has sentinels that keep outdated reports of a failure (until valkey#4913)."""
    return (9, 1) <= version_of("Valkey") < (9, 1, 4)


class Unit(Node):
    """A server or a sentinel that runs only when it is told to."""

    def start(self) -> None:
        if not self.is_up:
            # A sentinel's CONFIG REWRITE may have saved the delay.
            super()._start(*([] if self.port != Server.PORT else ["--rdb-key-save-delay", "0"]))

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.is_up:
            self.is_up = False
            send_signal(self._process, how)
            self._process.wait(3 * PATIENCE)  # it may write an RDB file slowly

    def config(self) -> str:
        return (self._folder / "config").read_text()

    def configure(self, *lines: str) -> None:
        (self._folder / "config").write_text(self.config() + "\n".join(lines) + "\n")

    @property
    def slow_mark(self) -> Path:
        """With the fixture `disks`, each sync takes 1.5 s while this file exists."""
        return self._folder / "slow"

    def try_lock(self, owner: str) -> int | None:
        with suppress(redis.ResponseError):
            return self.ask("LOCK.ACQUIRE", "{a}lock", owner, 600_000)
        return None

    def _start(self, *flags: str) -> None:
        """Installing it does not start it."""


class Fleet(Setup, ABC):
    """`servers` and `sentinels` are those in service. The shard of `{a}` holds all data."""

    sentinel_password = ""

    def __init__(self, network: Network, *settings: str) -> None:
        self.network = network
        self.servers: list[Unit] = []
        self.sentinels: list[Unit] = []
        self._units: dict[str, dict[str, Unit]] = {}  # by host and name
        advised = blocks("replicas.md", "Turn it on", "text")[0].splitlines()
        self._settings = [f"loadmodule {module()}", f"requirepass {PASSWORD}", f"masterauth {PASSWORD}", *advised]
        # A server saves an RDB file when it stops, and a ping falls into each failover.
        self._settings += ["save 86400 1", "repl-ping-replica-period 1", *settings]

    @abstractmethod
    def primary(self) -> Unit:
        """The primary that has the data."""

    def replicas(self) -> list[Unit]:
        links = self.primary().ask("ROLE")[2]
        return [server for server in self.servers if server.host.address in [link[0] for link in links]]

    def running(self) -> list[Unit]:
        return [server for server in self.servers if server.is_up]

    def environment(self) -> dict[str, str]:
        """That of a host with the package, and with the passwords exported."""
        path = f"{ROOT / 'packaging'}:{TARGET / 'debug'}:{os.environ['PATH']}"
        return {"PATH": path, "REDISCLI_AUTH": PASSWORD, "SENTINEL_AUTH": self.sentinel_password}

    def run(self, host: Host, command: list[str]) -> tuple[int, str]:
        """Returns the exit code, and what the command has printed."""
        process = host.spawn(command, env=self.environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        printed = process.communicate(timeout=5 * PATIENCE)[0].decode()
        logging.info("%s runs %s: %r", host, command, printed)
        return process.returncode, printed

    def units(self, host: Host) -> list[Unit]:
        """Its server, and then its sentinel."""
        return list(self._units[host.address].values())

    def await_replicas(self, count: int = 2) -> None:
        """Until the primary counts them, and all sentinels know them and each other."""
        observe(lambda: self.counted() == count)
        for sentinel in self.sentinels:
            known = {"slaves": count, "sentinels": len(self.sentinels)}.items()
            observe(lambda sentinel=sentinel, known=known: known <= sentinel.redis.info()["master0"].items())

    def counted(self) -> int:
        info = self.primary().redis.info("lockfence")
        return info["lockfence_replicas_counted"] - info["lockfence_replicas_missing"]

    def setting(self, server: Unit) -> int:
        return server.redis.info("lockfence")["lockfence_replica_wait_ms"]

    def full_syncs(self) -> dict[Unit, int]:
        return {server: server.redis.info("stats")["sync_full"] for server in self.running()}

    def slow_down(self, seconds: float) -> None:
        """A full sync or an RDB file takes that long, on the servers that run now."""
        for server in self.running():
            server.redis.config_set("rdb-key-save-delay", int(seconds * 1e6 / BALLAST))

    def begin_backup(self, seconds: float) -> Process:
        """The manual's backup of the primary, which takes that long. Returns when all sentinels have noticed it."""
        primary, (command,) = self.primary(), blocks("administration.md", "Backups")
        self.slow_down(seconds)
        backup = primary.host.spawn(["sh", "-c", f"cd {self.network.folder} && {command}"], env=self.environment())
        observe(lambda: primary.redis.info("persistence")["rdb_bgsave_in_progress"])
        self.slow_down(0)
        for sentinel in self.sentinels:
            observe(lambda known=sentinel.redis.sentinel_slaves: any(each["port"] == 0 for each in known("main")))
        return backup

    def crash(self, host: Host) -> None:
        for unit in self._units[host.address].values():
            unit.stop(signal.SIGKILL)
        del self._units[host.address]

    def retire(self, host: Host) -> None:
        self.servers = [server for server in self.servers if server.host is not host]
        self.sentinels = [sentinel for sentinel in self.sentinels if sentinel.host is not host]

    def ssh(self, address: str, command: list[str]) -> int:
        """Returns the exit code."""
        logging.info("%s runs %s", address, command)
        units = self._units.get(address)
        if units is None:
            return 255
        match command:
            case ["systemctl", "reboot"]:
                for action in (Unit.stop, Unit.start):
                    for unit in units.values():
                        action(unit)
                return 255
            case ["apt-get", "update", "&&", "apt-get", "-y", "-o", option, "upgrade", "&&", *then]:
                assert option == "Dpkg::Options::=--force-confold"
                # Debian's packages restart their services, and so also start those that are stopped.
                for unit in units.values():
                    unit.stop()
                    unit.start()
                return self.ssh(address, then)
            case ["systemctl", "stop", *names] | ["systemctl", "disable", "--now", *names]:
                for name in names:
                    units[name].stop()
            case ["systemctl", "start", *names] | ["systemctl", "enable", "--now", *names]:
                for name in names:
                    units[name].start()
            case _:
                assert command in (["true"], ["systemctl", "disable", "redis-server"])
        return 0

    def _install_server(self, *settings: str) -> Unit:
        host = self.network.add_host()
        server = Unit(host, self.network.folder, Server.PORT, [*self._settings, *settings])
        self._units[host.address] = {"redis-server": server}
        self.servers.append(server)
        return server

    def _add_ballast(self, primary: Unit) -> None:
        """Its values cannot be compressed, so that a slow sync keeps sending."""
        chance = random.Random(0)
        primary.redis.mset({f"{{a}}ballast:{number}": chance.randbytes(1000) for number in range(BALLAST)})


class SentinelFleet(Fleet):
    """Three hosts, each with a server and a sentinel. The sentinels can have a password of their own."""

    kind = "sentinel"
    ttl = 30  # as advised
    master = "main"

    def __init__(self, network: Network, *settings: str, sentinel_password: str = "") -> None:
        super().__init__(network, *settings)
        self.sentinel_password = sentinel_password
        primary = self.install_host(None)
        primary.start()
        self._add_ballast(primary)
        for _ in range(2):
            self.install_host(primary).start()
        observe(lambda: len(primary.ask("ROLE")[2]) == 2)
        for sentinel in self.sentinels:
            sentinel.start()

    def install_host(self, primary: Unit | None) -> Unit:
        """Returns its server."""
        server = self._install_server(*([f"replicaof {primary.host.address} {primary.port}"] if primary else []))
        advised = blocks("replicas.md", "Turn it on", "text")[1]
        lines = advised.replace("10.0.0.1", (primary or server).host.address).splitlines()
        lines.append(f"sentinel auth-pass mymaster {PASSWORD}")
        lines = [line.replace("mymaster", self.master) for line in lines]
        if self.sentinel_password:
            lines.append(f"requirepass {self.sentinel_password}")
        sentinel = Unit(server.host, self.network.folder, 26379, lines, "--sentinel")
        self._units[server.host.address]["redis-sentinel"] = sentinel
        self.sentinels.append(sentinel)
        return server

    def tolerate_pauses(self) -> None:
        """Sentinels take a paused primary for down, and must not start a failover of their own on a busy machine."""
        for sentinel in self.sentinels:
            sentinel.ask("SENTINEL", "SET", self.master, "down-after-milliseconds", 60_000)

    def crash_and_return(self) -> None:
        """The primary crashes, and starts again after the failover."""
        old = self.primary()
        old.stop(signal.SIGKILL)
        observe(lambda: self.primary() is not old)
        old.start()
        observe(lambda: self.counted() == 2)

    def addresses(self) -> list[str]:
        return [sentinel.address for sentinel in self.sentinels]

    def primary(self) -> Unit:
        views = [as_map(each.ask("SENTINEL", "MASTER", self.master)) for each in self.sentinels if each.is_up]
        latest = max(views, key=lambda view: int(view["config-epoch"]))
        return next(server for server in self.servers if server.host.address == latest["ip"])


class ClusterFleet(Fleet):
    """A primary with the slot of `{a}` and one replica, and two more primaries."""

    kind = "cluster"

    def __init__(self, network: Network, node_timeout: int, *settings: str) -> None:
        times = [f"cluster-node-timeout {1000 * node_timeout}", f"lockfence.replica-wait-ms {2000 * node_timeout}"]
        super().__init__(network, *cluster_settings(), "cluster-allow-replica-migration no", *times, *settings)
        self.ttl = 4 * node_timeout  # as advised
        primary, replica, second, third = (self.start_node() for _ in range(4))
        self.other_primaries = [second, third]
        for server, slots in {second: (0, 4999), third: (5000, 9999), primary: (10_000, 16_383)}.items():
            server.ask("CLUSTER", "ADDSLOTSRANGE", *slots)
        for epoch, server in enumerate(self.servers, 1):
            server.ask("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for index, server in enumerate(self.servers):
            for other in self.servers[:index]:
                server.ask("CLUSTER", "MEET", other.host.address, other.port)
        observe(lambda: all("cluster_state:ok" in server.ask("CLUSTER", "INFO") for server in self.servers))
        replica.ask("CLUSTER", "REPLICATE", primary.ask("CLUSTER", "MYID"))
        observe(lambda: replica.redis.info("replication")["master_link_status"] == "up")
        observe(self.replicas)  # the primary lists it only when it has noticed the end of the transfer
        self._add_ballast(primary)

    def start_node(self) -> Unit:
        node = self._install_server()
        node.start()
        return node

    def primary(self) -> Unit:
        slots = self.other_primaries[0].ask("CLUSTER", "SLOTS")
        address = next(owner[0] for first, _, owner, *_ in slots if first == 10_000)
        return next(server for server in self.servers if server.host.address == address)
