"""Passes requests on to a server, but can stop chosen ones at a gate: relay.py port server-port [skip-confirmations]

Each line of its input is a JSON list of patterns. A connection stops at its first request that matches one. When each
pattern has stopped a connection that is still open, the relay prints a line. An empty list opens the gate.

It searches what arrives at once, and parses nothing, so that it keeps up on a busy machine. So it overlooks a request
that arrives in two pieces.
"""

import asyncio
import json
import re
import sys
from contextlib import suppress
from dataclasses import dataclass

DISTANCE = 0.01  # seconds that a reply takes, so that even a slow client has many requests open
PIECE = 2**20
CONFIRMATION = re.compile(rb"\*5\r\n\$11\r\nFENCE\.CHECK\r\n(?:.*\r\n){5}CONFIRM\r\n(?:.*\r\n){2}")
ANSWERED_WITH_OK = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"


@dataclass
class Stop:
    pattern: str
    requests: bytes


class Gate:
    def __init__(self) -> None:
        self._patterns: list[str] = []
        self._stops: dict[asyncio.StreamWriter, Stop] = {}
        self._has_reported = False

    def set(self, patterns: list[str]) -> None:
        for server, stop in self._stops.items():
            server.write(stop.requests)
        self._patterns, self._stops, self._has_reported = patterns, {}, False

    def send(self, server: asyncio.StreamWriter, requests: bytes) -> None:
        if server in self._stops:
            self._stops[server].requests += requests
            return
        for pattern in self._patterns:
            if match := re.search(pattern.encode(), requests):
                server.write(requests[: match.start()])
                self._stops[server] = Stop(pattern, requests[match.start() :])
                self._report()
                return
        server.write(requests)

    def forget(self, server: asyncio.StreamWriter) -> None:
        self._stops.pop(server, None)

    def _report(self) -> None:
        if not self._has_reported and {stop.pattern for stop in self._stops.values()} == set(self._patterns):
            self._has_reported = True
            print("stopped", flush=True)


async def pass_replies(server: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
    with suppress(ConnectionError):
        while replies := await server.read(PIECE):
            await asyncio.sleep(DISTANCE)
            client.write(replies)
    client.close()


async def main(port: str, server_port: str, *options: str) -> None:
    gate, lines, skips_confirmations = Gate(), asyncio.StreamReader(), "skip-confirmations" in options

    async def serve(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", int(server_port))
        tasks.create_task(pass_replies(from_server, to_client))
        with suppress(ConnectionError):
            while requests := await from_client.read(PIECE):
                gate.send(to_server, CONFIRMATION.sub(ANSWERED_WITH_OK, requests) if skips_confirmations else requests)
        gate.forget(to_server)
        to_server.close()

    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with asyncio.TaskGroup() as tasks:  # the event loop itself keeps no task alive
        await asyncio.start_server(lambda *ends: tasks.create_task(serve(*ends)), port=int(port), backlog=1024)
        print("ready", flush=True)
        async for line in lines:
            gate.set(json.loads(line))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
