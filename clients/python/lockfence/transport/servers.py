"""The servers behind the user's clients, and what all threads and event loops know about them."""

from __future__ import annotations

from collections.abc import Sequence

from ..protocol.messages import Cause, Failure, Failures
from .clients import Adapter
from .routes import Endpoint, SentinelRoute, route_of


class Servers:
    """One server, or several independent ones."""

    def __init__(self, clients: Sequence[object], is_async: bool) -> None:
        if not clients:
            raise TypeError("Lockfence needs a client, or several")
        self.clients = [Adapter(client, is_async) for client in clients]
        self.routes = [route_of(client) for client in self.clients]
        self.names = tuple(f"{client.place}/{client.database}" for client in self.clients)
        self.highest_token = 0
        self.were_reached = False
        self.has_script = False
        self.lacks_module = False
        self._run_ids: dict[Endpoint, str] = {}
        # Several databases at one address, as in a test setup, are as safe as that one server.
        is_one_place = len({client.place for client in self.clients}) == 1
        self._votes = not (is_one_place and len(set(self.names)) == len(clients))

    def __len__(self) -> int:
        return len(self.clients)

    def has_vote(self, endpoint: Endpoint) -> bool:
        return self._votes and endpoint.client in self.clients

    def admit(self, endpoint: Endpoint, run_id: str | None) -> Failure | None:
        """Notes a new connection. Refuses it if another of the clients leads to the same server."""
        self.were_reached = self.were_reached or endpoint.client in self.clients
        if run_id is None:
            return None
        self._run_ids[endpoint] = run_id
        return self._second_vote(endpoint, run_id)

    def second_votes(self) -> Failures:
        return {
            self.clients.index(endpoint.client): failure
            for endpoint, run_id in self._run_ids.copy().items()
            if (failure := self._second_vote(endpoint, run_id))
        }

    def _second_vote(self, endpoint: Endpoint, run_id: str) -> Failure | None:
        for other, known in self._run_ids.copy().items():
            if known == run_id and other.client is not endpoint.client:
                return Failure(Cause.SECOND_VOTE, f"the same server as {other.client.place}: one server has one vote")
        return None

    def leave_old_primary(self) -> object:
        """Lets the user's client follow a failover that the locks have followed. May be awaitable."""
        route = self.routes[0]
        if isinstance(route, SentinelRoute) and route.primary:
            return route.client.leave_old_primary(route.primary.address)
        return None
