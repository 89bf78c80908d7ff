"""Three servers and three sentinels with the files of packaging/safe-setup. Only their addresses and paths differ."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass

import redis
from servers import ROOT, Server, eventually
from topologies import HOST, PATIENCE

PASSWORDS = {"default": "CHANGE-ME-ADMIN", "worker": "CHANGE-ME-WORKER"}


class ShippedServer(Server):
    def login(self, user: str = "default") -> redis.Redis:
        return self.client(username=user, password=PASSWORDS[user], socket_timeout=PATIENCE, retry=None)

    def _answers(self) -> bool:
        try:
            with self.login() as client:
                return client.ping()
        except redis.RedisError:
            return False


@dataclass
class SafeSetup:
    primary: ShippedServer
    sentinels: list[ShippedServer]

    def addressed(self, code: str) -> str:
        """Puts the sentinels' addresses and the worker's password into a page's code."""
        for number, sentinel in enumerate(self.sentinels, 1):
            code = re.sub(rf"10\.0\.0\.{number}(\D+)26379", rf"{HOST}\g<1>{sentinel.port}", code)
        assert "10.0.0." not in code
        return code.replace("SECOND-PASSWORD", PASSWORDS["worker"])


def shipped(name: str) -> str:
    """Without the lines that `Server` writes."""
    text = (ROOT / "packaging/safe-setup" / name).read_text()
    return re.sub(r"(?m)^(bind|port|dir|logfile|loadmodule) .*", "", text)


@contextmanager
def safe_setup() -> Iterator[SafeSetup]:
    with ExitStack() as stack:

        def start(*lines: str, sentinel: bool = False) -> ShippedServer:
            return stack.enter_context(closing(ShippedServer(*lines, sentinel=sentinel)))

        primary = start(shipped("redis.conf"))
        for _ in range(2):
            start(shipped("redis.conf"), f"replicaof {HOST} {primary.port}")
        with primary.login() as admin:
            eventually(lambda: admin.info("lockfence")["lockfence_replicas_counted"] == 2)
        settings = re.sub(r"(sentinel monitor \S+) \S+ \d+", rf"\1 {HOST} {primary.port}", shipped("sentinel.conf"))
        yield SafeSetup(primary, [start(settings, sentinel=True) for _ in range(3)])
