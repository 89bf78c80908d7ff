"""A proxy that shards by key, as Envoy does: a script goes to the shard of its first key."""

import re
import socket
import threading
import zlib
from contextlib import ExitStack, suppress

from servers import free_port
from topologies import HOST

FOR_EVERY_SHARD = {b"HELLO", b"CLIENT", b"PING", b"INFO", b"SELECT"}
SCRIPTS = {b"EVAL", b"EVALSHA"}
VALUES_PER_ITEM = {b"*": 1, b"~": 1, b"%": 2}


def read_value(stream):
    """One request or reply: its bytes, and the strings in it."""
    raw = stream.readline()
    if not raw:
        raise ConnectionError("closed")
    kind, strings = raw[:1], []
    if kind in (b"$", b"=") and int(raw[1:]) >= 0:
        body = stream.read(int(raw[1:]) + 2)
        return raw + body, [body[:-2]]
    if kind in VALUES_PER_ITEM:
        for _ in range(VALUES_PER_ITEM[kind] * int(raw[1:])):
            item, its_strings = read_value(stream)
            raw, strings = raw + item, strings + its_strings
    return raw, strings


class ShardingProxy:
    """With `hides`, it passes on what it cannot route, so that a library takes it for a plain server."""

    def __init__(self, shards, hides=False):
        self.shards, self.hides = shards, hides
        self.refused = set()  # the commands that it could not route
        self.port = free_port()  # never that of an earlier proxy, for which a worker still has a client
        self.listener = socket.create_server((HOST, self.port))
        self.accepting = threading.Thread(target=self.accept, daemon=True)
        self.accepting.start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.accepting.join()
        self.listener.close()

    def shard_of(self, key):
        tag = re.match(rb"[^{]*\{([^}]+)\}", key)
        return self.shards[zlib.crc32(tag[1] if tag else key) % len(self.shards)]

    def accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client):
        with suppress(ConnectionError), client, client.makefile("rb") as requests, ExitStack() as stack:
            streams = {}
            for shard in self.shards:
                with socket.create_connection((HOST, shard.port)) as connection:
                    streams[shard] = stack.enter_context(connection.makefile("rwb"))
            while True:
                request, words = read_value(requests)
                reply = b"-ERR unknown command '%s', with args beginning with: \r\n" % words[0]
                if not (shards := self.route(words)):
                    self.refused.add(words[0].upper())
                for shard in shards:
                    streams[shard].write(request)
                    streams[shard].flush()
                    reply, _ = read_value(streams[shard])
                client.sendall(reply)

    def route(self, words):
        command = words[0].upper()
        if command in FOR_EVERY_SHARD:
            return self.shards
        if command in SCRIPTS and len(words) > 3:
            return [self.shard_of(words[3])]
        return self.shards[:1] if self.hides else []
