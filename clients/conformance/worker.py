"""A process that uses one library as the test tells it. README.md describes the requests."""

import json
import os
import re
import select
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

from topologies import PATIENCE

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
JAVA_TARGET = ROOT / "clients/java/target"
JAVA = f"@{JAVA_TARGET}/worker.args"


def class_archive(driver):
    """share_classes.py makes it."""
    return JAVA_TARGET / f"{driver}.jsa"


LIBRARIES = {
    "threads": [sys.executable, HERE / "workers/worker.py", "threads"],
    "asyncio": [sys.executable, HERE / "workers/worker.py", "asyncio"],
    "node-redis": ["node", HERE / "workers/worker.mjs", "node-redis"],
    "ioredis": ["node", HERE / "workers/worker.mjs", "ioredis"],
    "rust": [TARGET / "debug/lockfence-conformance"],
    "go": [TARGET / "clients/go-tools/worker"],
    "lettuce": ["java", f"-XX:SharedArchiveFile={class_archive('lettuce')}", JAVA, "lettuce"],
    "jedis": ["java", f"-XX:SharedArchiveFile={class_archive('jedis')}", JAVA, "jedis"],
}
PYTHON = ("threads", "asyncio")
NODE = ("node-redis", "ioredis")
LARGE = (*PYTHON, *NODE, "rust")  # they have a quorum
SMALL = ("go", "lettuce", "jedis")
DEFER_WRITES = (*NODE, "rust", "lettuce")  # with replica-wait-ms, when many requests are open
DEFER_GRANTS = (*DEFER_WRITES, "asyncio")
WITH_SQL = tuple(library for library in LIBRARIES if library != "rust")


class Failed(Exception):
    """An error of the library. The text begins with its name, such as `LockHeld`."""


class Exited(Exception):
    pass


class Conversation:
    """Requests to one user of a library, and its replies."""

    def __init__(self, library, requests, replies):
        self.library, self.requests, self.replies = library, requests, replies

    def __repr__(self):
        return self.library

    def __getattr__(self, request):
        """`worker.acquire(name=…)` sends that request and returns its result."""
        return partial(self.ask, request)

    def ask(self, request, **arguments):
        self.send(request, **arguments)
        return self.result()

    def send(self, request, **arguments):
        try:
            os.write(self.requests.fileno(), json.dumps([request, arguments]).encode() + b"\n")
        except BrokenPipeError:
            raise Exited(self.library) from None

    def has_result(self, within=0):
        return bool(select.select([self.replies], [], [], within)[0])

    def result(self):
        assert self.has_result(PATIENCE), f"{self} does not answer"
        line = self.replies.readline()
        if not line:
            raise Exited(self.library)
        reply = json.loads(line)
        if "error" in reply:
            raise Failed(f"{reply['error']} ({self})")
        return reply.get("result")

    def close(self):
        self.replies.close()


class Worker(Conversation):
    """Start it in the main thread: it ends with the thread that starts it."""

    def __init__(self, library, topology, *, servers=None, program=None, environment=None, stderr=None):
        servers = servers or topology.addresses
        # setpriv ends a frozen worker if the test is killed.
        command = ["setpriv", "--pdeathsig", "KILL", *(program or LIBRARIES[library]), topology.kind, *servers]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, env=os.environ | (environment or {})
        )
        super().__init__(library, self.process.stdin, self.process.stdout)

    def is_idle(self):
        """Whether all its threads sleep. None may run between two looks, or it could have woken another."""
        try:
            first, second = self._threads(), self._threads()
        except (FileNotFoundError, ProcessLookupError):  # a thread has just ended
            return False
        return first == second and all(state == "S" for state, *_ in first)

    def _threads(self):
        """The state of each, and how often it has left the processor."""
        files = Path(f"/proc/{self.process.pid}/task").glob("*/status")
        return [re.findall(r"(?:State|ctxt_switches):\s(\w+)", file.read_text()) for file in files]

    def freeze(self):
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self):
        self.process.send_signal(signal.SIGCONT)

    def close(self):
        with self.process:
            self.process.kill()
