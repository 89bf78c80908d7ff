"""The leases and queue positions that are left on the servers when a round has ended."""

import time
from dataclasses import dataclass
from typing import Literal

from servers import Server
from topologies import as_map

from .checks import Finding
from .setups import Setup
from .transcript import Command

LISTS: dict[Literal["lease", "position"], str] = {"lease": "holder-list", "position": "waiter-list"}


@dataclass(frozen=True)
class Leftover:
    kind: Literal["lease", "position"]
    server: Server
    name: str
    owner: str


def leftovers(setup: Setup, patience: float) -> list[Finding]:
    """Libraries may still be releasing in the background, so each leftover has time to be released.

    A position expires after its KEEP. It therefore counts until its owner has sent a release, even if it is gone.
    """
    end = time.monotonic() + patience
    left: set[Leftover] = set()
    while True:
        present = _present(setup)
        setup.complete_transcripts()
        left = present | {each for each in left if each.kind == "position" and not _is_released(setup, each)}
        if not left or time.monotonic() > end:
            return [_judge(setup, each) for each in left]
        time.sleep(0.2)


def free_leases(setup: Setup) -> None:
    for each in _present(setup):
        setup.clients[each.server].execute_command("LOCK.RELEASE", each.name, each.owner)


def _present(setup: Setup) -> set[Leftover]:
    return {
        Leftover(kind, server, name, owner)
        for server in setup.lock_servers
        for name, info in setup.locks_at(server).items()
        for kind, field in LISTS.items()
        for entry in info.get(field, [])
        if (owner := as_map(entry)["owner"]) != "occupant"
    }


def _commands_of(setup: Setup, leftover: Leftover) -> list[Command]:
    commands = setup.transcripts[leftover.server].commands_for(leftover.name)
    return [command for command in commands if command.words[2] == leftover.owner]


def _is_released(setup: Setup, leftover: Leftover) -> bool:
    return any(command.words[0].upper() == "LOCK.RELEASE" for command in _commands_of(setup, leftover)[-1:])


def _is_late_acquire(setup: Setup, leftover: Leftover) -> bool:
    """As in docs/guarantees.md: an acquire ran after its release, from a connection that the library has closed."""
    commands = _commands_of(setup, leftover)
    if [command.words[0].upper() for command in commands[-2:]] != ["LOCK.RELEASE", "LOCK.ACQUIRE"]:
        return False
    connected = {client["addr"] for client in setup.clients[leftover.server].client_list()}
    return commands[-1].client not in connected | setup.killed


def _judge(setup: Setup, leftover: Leftover) -> Finding:
    kind = "late acquire" if _is_late_acquire(setup, leftover) else leftover.kind
    lines = [f"{leftover.owner} on port {leftover.server.port}, which sent:", *_commands_of(setup, leftover)[-6:]]
    return Finding(kind, leftover.name, "\n    ".join(map(str, lines)))
