"""Puts a program through each situation on a server of its own, and records what an application would see."""

import time
from typing import NamedTuple

from program import Program
from servers import Server, eventually

TTL = 10
DEFAULT_TTL = 30
WARNING = "could not be acquired"


class Seen(NamedTuple):
    outcome: str
    lock: str = ""
    """Afterwards: `released`, `expired`, or `kept` for twice its TTL. A restart blurs the first two into `freed`."""


class Key(NamedTuple):
    """Where a library stores a lock."""

    template: str = "{}"
    type: str = "lockfence"


class Situations:
    def __init__(self, program: Program, server: Server, key: Key) -> None:
        self._program, self._server, self._key = program, server, key

    def free(self) -> Seen:
        return self._job("free", "finish")

    def exception(self) -> Seen:
        return self._job("exception", "throw")

    def busy(self) -> Seen:
        self._give_to_rival("busy")
        return Seen(self._ask("busy"))

    def restart(self) -> Seen:
        """The server is down from the end of the work until the job has ended."""
        outcome = self._ask("restart")
        if outcome == "working":
            self._stop_server()
            outcome = self._ask("finish")
            self._server.start()
        return Seen(outcome, "kept" if self._fate("restart", time.monotonic()) == "kept" else "freed")

    def dead(self) -> Seen:
        self._stop_server()
        return Seen(self._ask("dead"))

    def takeover(self) -> str:
        """A leader freezes until a rival has its lock. Returns what the leader does after its current step."""
        assert self._ask("leader") == self._ask("finish") == "working"
        with self._program.frozen():
            eventually(lambda: not self._is_held("leader"), 2 * TTL)
            self._give_to_rival("leader")
        return self._ask("finish")

    def long_job(self) -> str:
        """Returns what happens to the lock during work that takes longer than the default TTL."""
        assert self._ask("long") == "working"
        return self._fate("long", time.monotonic(), DEFAULT_TTL + TTL)

    def wait_for_warning(self) -> None:
        eventually(lambda: WARNING in self._program.log(), TTL)

    def _job(self, name: str, order: str) -> Seen:
        outcome, began = self._ask(name), time.monotonic()
        if outcome == "working":
            assert self._is_held(name)
            outcome = self._ask(order)
        return Seen(outcome, self._fate(name, began))

    def _ask(self, line: str) -> str:
        reply = self._program.ask(line)
        print(f"{self._key.type}: {line} -> {reply}")
        return "raised" if reply.startswith("raised ") else reply

    def _give_to_rival(self, name: str) -> None:
        key, milliseconds = self._key.template.format(name), 600_000
        take = {
            "lockfence": ["LOCK.ACQUIRE", key, "rival", milliseconds],
            "string": ["SET", key, "rival", "PX", milliseconds],
            "hash": ["HSET", key, "rival", 1],
        }
        with self._server.client() as client:
            assert client.execute_command(*take[self._key.type])

    def _fate(self, name: str, began: float, kept_after: float = 2 * TTL) -> str:
        while self._is_held(name):
            if time.monotonic() > began + kept_after:
                return "kept"
            time.sleep(0.25)
        return "released" if time.monotonic() < began + TTL / 2 else "expired"

    def _is_held(self, name: str) -> bool:
        key = self._key.template.format(name)
        with self._server.client(decode_responses=True, protocol=2) as client:
            eventually(lambda: not client.info("persistence")["loading"])
            if self._key.type != "lockfence":
                return bool(client.exists(key))
            fields = client.execute_command("LOCK.INFO", key)
            return bool(fields) and fields[fields.index("state") + 1] != "free"

    def _stop_server(self) -> None:
        self._server.process.terminate()
        self._server.process.wait()
