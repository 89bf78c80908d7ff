"""Servers with the module, each in a folder of its own on a free port, that end with the test."""

from __future__ import annotations

import fcntl
import math
import os
import random
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis

ROOT = Path(__file__).resolve().parents[3]
PORTS = range(11_000, 32_000)  # below those that the kernel uses for outgoing connections
SHORT_TTL = 4  # seconds: a test can wait for its end, and a holder keeps its lock through a stall


def module() -> Path:
    """The built module: LOCKFENCE_MODULE, else the newest one in target."""
    if path := os.environ.get("LOCKFENCE_MODULE"):
        return Path(path)
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    built = [path for kind in ("release", "debug") if (path := target / kind / "liblockfence.so").exists()]
    if not built:
        raise RuntimeError(f"no module in {target}: run `cargo build --release`, or set LOCKFENCE_MODULE")
    return max(built, key=lambda path: path.stat().st_mtime)


def eventually(check: Callable[[], Any], seconds: float = 60) -> Any:
    """Waits until `check` returns something true, and returns that."""
    end = time.monotonic() + seconds
    while not (result := check()):
        assert time.monotonic() < end, "this did not happen in time"
        time.sleep(0.01)
    return result


class Server:
    def __init__(
        self, *options: str, sentinel: bool = False, plain: bool = False, environment: dict[str, str] | None = None
    ) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="lockfence-python-"))
        self.options, self.sentinel, self.plain = options, sentinel, plain
        self.environment = environment or {}
        self.port = 0
        self.start()

    def start(self) -> None:
        """Starts it, the second time on the same port and, if there is a file, with the same data."""
        again = self.port
        for _ in range(20):
            self.port = again or free_port()
            config = self.folder / "server.conf"
            if not (again and self.sentinel):
                lines = [f"port {self.port}", "bind 127.0.0.1", f"dir {self.folder}", *self.options]
                if not self.sentinel:
                    lines += ['save ""', "repl-diskless-sync-delay 0", "" if self.plain else f"loadmodule {module()}"]
                config.write_text("\n".join(lines) + "\n")
            command = [os.environ.get("REDIS_SERVER", "redis-server"), str(config)]
            if shutil.which("setpriv"):
                command = ["setpriv", "--pdeathsig", "KILL", *command]  # if the test itself is killed
            with open(self.folder / "log", "a") as log:
                self.process = subprocess.Popen(
                    command + ["--sentinel"] * self.sentinel, stdout=log, stderr=log, env=os.environ | self.environment
                )
            eventually(lambda: self.process.poll() is not None or self._answers())
            if self.process.returncode is None:
                return
        raise RuntimeError((self.folder / "log").read_text())

    def _answers(self) -> bool:
        try:
            with redis.Redis(port=self.port, socket_timeout=1, retry=None) as client:
                return client.info("server")["process_id"] == self.process.pid
        except redis.RedisError:
            return False

    def client(self, **settings: Any) -> redis.Redis:
        return redis.Redis(port=self.port, **settings)

    def pause(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.folder)


def state(server: Server) -> str:
    """Of its wait for the replicas: off, ok or paused."""
    return str(server.client().info("lockfence")["lockfence_replica_wait_state"])


def free_port() -> int:
    """A port that no other test takes until this process ends. The lease is a lock on a file, as in crates/testkit."""
    folder = Path(tempfile.gettempdir(), f"lockfence-ports-{os.geteuid()}")
    folder.mkdir(exist_ok=True)
    for port in random.SystemRandom().sample(PORTS, 1000):
        lease = os.open(folder / str(port), os.O_CREAT | os.O_WRONLY, 0o666)
        try:
            fcntl.flock(lease, fcntl.LOCK_EX | fcntl.LOCK_NB)
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            os.close(lease)
        else:
            return port
    raise RuntimeError(f"no free port (leases: {folder})")


class Proxy:
    """Passes everything on to a server, but can do harm to the next reply to a command."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.harm: dict[bytes, float] = {}  # by word in the request: how long the reply takes; for ever if infinite
        self.delay = 0.0  # of every request
        self.port = free_port()  # not port 0: an earlier test's locks may still be retrying at a port that was freed
        self.socket = socket.create_server(("127.0.0.1", self.port))
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def client(self, **settings: Any) -> redis.Redis:
        return redis.Redis(port=self.port, **settings)

    def close(self) -> None:
        """The thread ends first, or it could accept on the next socket with the same descriptor."""
        self.socket.shutdown(socket.SHUT_RDWR)
        self._accepting.join()
        self.socket.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self.socket.accept()
            except OSError:
                return
            threading.Thread(target=self._pass_on, args=(client,), daemon=True).start()

    def _pass_on(self, client: socket.socket) -> None:
        with suppress(ConnectionError), client, socket.create_connection(("127.0.0.1", self.server.port)) as server:
            while ready := select.select([client, server], [], [])[0]:
                for source in ready:
                    data = source.recv(65536)
                    if not data:
                        return
                    time.sleep(self.delay if source is client else 0)
                    (server if source is client else client).sendall(data)
                    for word in [word for word in self.harm if source is client and word in data]:
                        seconds = self.harm.pop(word)
                        reply = server.recv(65536)
                        if seconds == math.inf:
                            return  # the connection breaks, and the reply is lost
                        time.sleep(seconds)
                        client.sendall(reply)
