"""A server or a sentinel on a host. Tests reach it through a Unix socket, which no partition cuts."""

import logging
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import redis
from hosts import Host, kill, send_signal
from servers import eventually, module
from topologies import PATIENCE, as_map


def server_program() -> str:
    return os.environ.get("REDIS_SERVER", "redis-server")


def version_of(product: str) -> tuple[int, ...]:
    """The version of the server under test if it is that product, "Redis" or "Valkey". Otherwise empty."""
    printed = subprocess.check_output([server_program(), "--version"], text=True)
    version = re.match(rf"{product} server v=(\d+)\.(\d+)\.(\d+)", printed)
    return tuple(map(int, version.groups())) if version else ()


def cluster_settings() -> list[str]:
    """From Redis 8.12, a cluster node without TLS starts only if its bus is declared to be on a trusted network."""
    waiver = ["cluster-bus-port-protected-mode no"] if version_of("Redis") >= (8, 12) else []
    return ["cluster-enabled yes", *waiver]


class Node:
    def __init__(self, host: Host, parent: Path, port: int, settings: list[str], *flags: str) -> None:
        self.host, self.port = host, port
        self.is_up = False
        self._folder = folder = Path(tempfile.mkdtemp(dir=parent))
        socket, config = folder / "socket", folder / "config"
        lines = [f"port {port}", "protected-mode no", f"dir {folder}", f"unixsocket {socket}", *settings]
        config.write_text("\n".join(lines) + "\n")
        self._command = [server_program(), config, *flags]
        password = next((line.split()[1] for line in settings if line.startswith("requirepass ")), None)
        options = {"protocol": 2, "decode_responses": True, "socket_timeout": PATIENCE, "retry": None}
        self.redis = redis.Redis(unix_socket_path=str(socket), password=password, **options)
        self._start()

    def __repr__(self) -> str:
        return self.address

    @property
    def address(self) -> str:
        return f"{self.host.address}:{self.port}"

    def ask(self, *command: str | int) -> Any:
        return self.redis.execute_command(*command)

    @contextmanager
    def paused(self) -> Iterator[None]:
        logging.info("%s is paused", self)
        self.is_up = False
        send_signal(self._process, signal.SIGSTOP)
        yield
        send_signal(self._process, signal.SIGCONT)
        self.is_up = True
        logging.info("%s continues", self)

    @contextmanager
    def crashed(self) -> Iterator[None]:
        logging.info("%s crashes", self)
        self.is_up = False
        kill(self._process)
        yield
        self._start()

    def _start(self, *flags: str) -> None:
        self._process = self.host.spawn([*self._command, *flags], stdin=subprocess.DEVNULL)
        logging.info("%s starts as process %d", self, self._process.pid)
        eventually(self._answers)
        self.is_up = True

    def _answers(self) -> bool:
        assert self._process.poll() is None, f"{self} has exited"
        try:
            return self.redis.ping()
        except redis.ConnectionError:
            return False


class Server(Node):
    PORT = 6379
    DURABLE = ('save ""', "appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0")

    def __init__(self, host: Host, parent: Path, *settings: str, is_stock: bool = False, port: int = PORT) -> None:
        durable = () if is_stock else self.DURABLE
        super().__init__(host, parent, port, [f"loadmodule {module()}", *durable, *settings])

    def restart_empty(self, quarantine: int) -> None:
        """As after a crash without persistence. For that many seconds it grants no locks."""
        logging.info("%s crashes, and loses its data", self)
        kill(self._process)
        shutil.rmtree(self._folder / "appendonlydir")
        self._start("--lockfence.quarantine-ms", str(1000 * quarantine))
        assert self.redis.dbsize() == 0

    def replica_wait_state(self) -> str:
        return self.redis.info("lockfence")["lockfence_replica_wait_state"]

    def counted_replicas(self) -> int:
        info = self.redis.info("lockfence")
        return 0 if info["lockfence_replicas_missing"] else info["lockfence_replicas_counted"]

    def lock_info(self, name: str) -> dict[str, Any]:
        return as_map(self.ask("LOCK.INFO", name))

    def is_primary(self) -> bool:
        return self.redis.info("replication")["role"] == "master"

    def has_replicas(self, count: int) -> bool:
        """Whether that many replicas confirm everything that this server has written."""
        pipeline = self.redis.pipeline(transaction=False).incr("{a}replicated").wait(count, 200)
        try:
            return pipeline.execute()[-1] >= count
        except redis.ResponseError:  # a cluster that is not ready
            return False
