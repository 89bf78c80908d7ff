"""The workers of clients/conformance on hosts, and ways to drive one of each library at the same time."""

import json
import logging
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from hosts import Host, kill, send_signal
from setups import Setup
from topologies import PATIENCE
from worker import LARGE, LIBRARIES, TARGET, Exited, Failed

T = TypeVar("T")
PROGRAM = "program"
COMMANDS = {**LIBRARIES, PROGRAM: [sys.executable, Path(__file__).with_name("program.py"), TARGET / "debug/lockfence"]}

# These have connections of their own. The other libraries leave the network to the user's driver.
WITH_TRANSPORT = {*LARGE, PROGRAM}
WRITERS = set(COMMANDS) - {PROGRAM}


class Client:
    """A worker. `lock` and `key` are the same for all clients of its library."""

    def __init__(self, library: str, host: Host, setup: Setup) -> None:
        self.library, self.host = library, host
        self.lock, self.key = "{a}lock:" + library, "{a}data:" + library
        self._process = host.spawn(
            [*COMMANDS[library], setup.kind, *setup.addresses()], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    @classmethod
    def connected(cls, library: str, host: Host, setup: Setup) -> "Client":
        client = cls(library, host, setup)
        client.acquire(f"{{a}}connect:{client._process.pid}")
        client.release()
        return client

    def __repr__(self) -> str:
        return f"{self.library} on {self.host}"

    def acquire(self, name: str, **options: int) -> int:
        return self._ask("acquire", name=name, **options)

    def release(self) -> None:
        self._ask("release")

    def lost(self) -> bool:
        return self._ask("lost")

    def fence(self, data: Setup) -> None:
        self._ask("fence", topology=data.kind, servers=data.addresses())

    def write(self, key: str, value: int) -> None:
        self._ask("write", key=key, value=str(value))

    def call(self, *words: str) -> Any:
        return self._ask("call", words=words)

    def get(self, key: str) -> str | None:
        """A plain read, which bypasses the fence."""
        return self._ask("get", key=key)

    def burst(self, names: list[str], **options: int) -> list[dict[str, Any]]:
        return self._ask("burst", names=names, **options)

    def transaction(self, *commands: list[str]) -> list[int]:
        return self._ask("transaction", commands=commands)

    def begin_to_acquire(self, name: str, **options: int) -> None:
        """For a waiter that will never answer."""
        self._send("acquire", {"name": name, **options})

    @contextmanager
    def paused(self) -> Iterator[None]:
        logging.info("%s is paused", self)
        send_signal(self._process, signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED)  # its other threads run until one has taken the signal
        yield
        send_signal(self._process, signal.SIGCONT)
        logging.info("%s continues", self)

    def crash(self) -> None:
        logging.info("%s crashes", self)
        kill(self._process)

    def is_running(self) -> bool:
        return self._process.returncode is None

    def _send(self, request: str, arguments: dict[str, Any]) -> None:
        logging.info("%s: %s %.300s", self, request, arguments)
        os.write(self._process.stdin.fileno(), json.dumps([request, arguments]).encode() + b"\n")

    def _ask(self, request: str, **arguments: Any) -> Any:
        self._send(request, arguments)
        assert select.select([self._process.stdout], [], [], PATIENCE)[0], f"{self} does not answer {request}"
        line = self._process.stdout.readline()
        if not line:
            raise Exited(self)
        reply = json.loads(line)
        logging.info("%s: %s gave %.300s", self, request, reply)
        if "error" in reply:
            raise Failed(f"{reply['error']} ({self})")
        return reply.get("result")


def one_of_each(libraries: list[str], host: Host, setup: Setup) -> list[Client]:
    """They start one after the other, which leaves processor time for the tests that run beside this one."""
    return [Client.connected(library, host, setup) for library in libraries]


@contextmanager
def meanwhile(action: Callable[[Client], T], clients: Iterable[Client]) -> Iterator[dict[Client, T]]:
    """Runs the action for all clients during the block. Its end waits for them, and fills in their results."""
    results: dict[Client, T] = {}
    threads = ThreadPoolExecutor(max_workers=64)
    futures = {client: threads.submit(action, client) for client in clients}
    threads.shutdown(wait=False)
    yield results
    if errors := [error for future in futures.values() if (error := future.exception())]:
        raise ExceptionGroup("; ".join(map(str, errors)), errors)
    results.update((client, future.result()) for client, future in futures.items())


def for_each(action: Callable[[Client], T], clients: Iterable[Client]) -> dict[Client, T]:
    with meanwhile(action, clients) as results:
        return results


def sleep_until(moment: float) -> None:
    time.sleep(max(moment - time.monotonic(), 0))
