"""Puts relay.py between a host and a server, so that a fault can begin just before chosen requests arrive."""

import json
import logging
import os
import select
import subprocess
import sys
from pathlib import Path

from hosts import Host
from nodes import Server
from setups import observe
from topologies import PATIENCE


class Gate:
    PORT = 6380

    def __init__(self, clients: Host, server: Server, skips_confirmations: bool) -> None:
        """With `skips_confirmations`, each `CONFIRM` gets `OK` at once, as if a library did not send it."""
        self._server = server
        command = [sys.executable, Path(__file__).with_name("relay.py"), str(self.PORT), str(server.port)]
        command += ["skip-confirmations"] * skips_confirmations
        self._relay = server.host.spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._relay.stdout.readline(), "the relay does not start"
        server.host.nft(
            "add table ip gate",
            "add chain ip gate arrivals { type nat hook prerouting priority -100; }",
            f"add rule ip gate arrivals ip saddr {clients.address} tcp dport {server.port} redirect to :{self.PORT}",
        )

    def close(self, patterns: list[str]) -> None:
        """Stops a request for each pattern, with all that follow it, and waits until no relayed request is held."""
        if not patterns:
            return
        self._set(patterns)
        assert select.select([self._relay.stdout], [], [], PATIENCE)[0], f"not all of these were sent: {patterns}"
        assert self._relay.stdout.readline(), "the relay has ended"
        # A stopped request would never run if the fault caught a held one ahead of it on its connection.
        observe(lambda: not self._has_held_request())

    def open(self) -> None:
        self._set([])

    def _has_held_request(self) -> bool:
        relayed = (each for each in self._server.redis.client_list() if each["addr"].startswith("127.0.0.1:"))
        return any("b" in each["flags"] for each in relayed)

    def _set(self, patterns: list[str]) -> None:
        logging.info("the gate stops %s", patterns or "nothing")
        os.write(self._relay.stdin.fileno(), json.dumps(patterns).encode() + b"\n")
