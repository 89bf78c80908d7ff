"""The primary that sentinels name. Of different answers, the one with the highest epoch counts."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from ...protocol.messages import Cause, Failure, Port, Request, Steps, fields
from ..clients import Adapter, Address, Sentinels
from .voter import EPOCH_MEMORY, Endpoint, MovingServer, Send, explained, question


class Primary(NamedTuple):
    epoch: int
    address: Address
    heard: float
    sentinel: Adapter


class SentinelServer(MovingServer):
    def __init__(self, client: Adapter, sentinels: Sentinels) -> None:
        super().__init__(client)
        self.primary: Primary | None = None
        self._sentinels = sentinels
        self._failure = self._unknown = Failure(Cause.SILENT, f'no sentinel names a primary for "{sentinels.service}"')

    def endpoint(self, key: bytes) -> Endpoint | Failure:
        return Endpoint(self.client, self.primary.address) if self.primary else self._failure

    def discover(self, port: Port, send: Send) -> Steps[None]:
        # During a failover, only the second command names the promoted replica.
        service, now = self.client.encode(self._sentinels.service), port.now()
        command = question((b"SENTINEL", b"MASTERS"), then=(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", service))
        asked = {sentinel: send(Endpoint(sentinel), command) for sentinel in self._sentinels.clients}
        learn = partial(self._learn, asked, service, now)
        yield from self._gather(port, list(asked.values()), self.primary is not None, learn)

    def _learn(self, asked: dict[Adapter, Request], service: bytes, now: float) -> None:
        answers = {sentinel: request.reply for sentinel, request in asked.items() if request.is_answered}
        named = [found for sentinel, reply in answers.items() if (found := self._named(sentinel, reply, service, now))]
        known = self.primary
        if known and now < known.heard + EPOCH_MEMORY:
            named.append(known)
        if named:
            self.primary = max(named, key=lambda primary: primary.epoch)
        else:
            self._failure = explained(self._unknown, list(asked.values()))

    def _named(self, sentinel: Adapter, replies: list[Any], service: bytes, now: float) -> Primary | None:
        services, address = replies
        for state in map(fields, services):
            if state[b"name"] == service and int(state[b"num-other-sentinels"]) >= self._sentinels.min_others:
                host, port = address if isinstance(address, list) else (state[b"ip"], state[b"port"])
                address = (self._sentinels.forced_host or host.decode(), int(port))
                return Primary(int(state[b"config-epoch"]), address, now, sentinel)
        return None
