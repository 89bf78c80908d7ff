"""Where a fenced write must go, on Sentinel or in a cluster. The user's client may not know of a failover yet."""

from __future__ import annotations

from functools import partial

from ...protocol.messages import Command, Request, deliver
from ...protocol.terms import LONG_TIMEOUT, SHORT_TIMEOUT
from .. import clock
from ..clients import Address
from ..coroutines import resolved
from ..locks.cluster import ClusterServer
from ..locks.driver import Drivers
from ..locks.voter import Endpoint, MovingServer


class Route:
    """To the primary of one key."""

    def __init__(self, drivers: Drivers, server: MovingServer, key: bytes) -> None:
        self._drivers, self._server, self._key = drivers, server, key

    @property
    def is_fresh(self) -> bool:
        return self._server.is_fresh(clock.now())

    def address(self) -> Address | None:
        """As last known. It never waits: a lookup that is due runs in the background."""
        if not self.is_fresh:
            self._drivers.current().background.look_up(0, self._server)
        return self.known_address()

    def known_address(self) -> Address | None:
        endpoint = self._server.endpoint(self._key)
        return endpoint.address if isinstance(endpoint, Endpoint) else None

    def is_replaced(self, address: Address) -> bool:
        """A failover takes all slots from a cluster's node. A node that has only handed on a slot still answers."""
        if isinstance(self._server, ClusterServer):
            return address not in self._server.primaries()
        return address != self.known_address()

    def doubt(self) -> None:
        self._server.fresh_until = 0

    async def ping(self, seconds: float) -> Request:
        """On a connection of the library. It looks the primary up if that is due, and follows a failover."""
        ping = Command(self._key, (b"PING",), min(max(seconds, SHORT_TIMEOUT), LONG_TIMEOUT))
        request = await self._drivers.current().run(partial(deliver, server=0, command=ping))
        await resolved(self._drivers.servers.leave_old_primary())
        return request
