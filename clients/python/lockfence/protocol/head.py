"""The head has the lease of the queue server, and lacks a majority. It repeats its round, and waits at one server."""

from __future__ import annotations

from .deadline import Deadline
from .messages import Port, Request, Steps, jittered
from .round import Round
from .terms import Terms, granted_token

REPEATS = 8
"""How often it repeats its round before it gives up, if there is no server to wait at."""
TRY_REPEATS = 3
TRY_SECONDS = 0.25
"""A client that does not wait repeats at least this often and this long: of several that try at once, one must win."""

# In seconds.
SHORTEST_PAUSE = 0.0001
SHORTEST_WAIT = 0.002
"""While it waits at a server. An earlier repeat would often beat the grant, and cost the connection."""
LONGEST_PAUSE = 1.0
MOST_DOUBLINGS = 14


class Head:
    doublings = 0  # of the pause, and of the time for slow servers
    _repeats = 0
    _first_took = 0.0
    _wait: Request | None = None

    def __init__(self, terms: Terms, owner: bytes, deadline: Deadline, since: float, may_block: bool) -> None:
        self._terms, self._owner, self._deadline, self._since = terms, owner, deadline, since
        self._may_block = may_block

    def gives_up(self, now: float, lost: Round, queues_at: int | None) -> bool:
        if self._deadline.is_called_off:
            return True
        if not self._deadline.has_time(now):
            return self._repeats >= TRY_REPEATS and now >= self._since + TRY_SECONDS
        # Two queues whose heads need each other's server merge at the earlier one.
        merges = queues_at is not None and lost.waiters.get(queues_at, 0) > 0
        is_stuck = lost.next_server() is None and (merges or self._repeats >= REPEATS)
        return is_stuck or now >= self._since + self._terms.ttl

    def pause(self, port: Port, lost: Round) -> Steps[None]:
        """Until the next round is due, or the next server grants the lock."""
        now, server = port.now(), lost.next_server()
        self._first_took = self._first_took or max(now - lost.started, SHORTEST_PAUSE)
        seconds = jittered(port, min(self._first_took * 2**self.doublings, LONGEST_PAUSE))
        seconds = seconds if server is None or self._deadline.is_try else max(seconds, SHORTEST_WAIT)
        self._repeats += 1
        if self._deadline.has_time(now):
            seconds = self._deadline.within(now, seconds)
        else:
            server = None
        if self._wait and self._wait.server != server:
            self.stop_waiting(port)
        if self._wait is None and server is not None and self._may_block:
            self._wait = port.send(server, self._terms.wait(self._owner, self._deadline.left(now), keeps_place=False))
        while not self._is_granted and port.now() < now + seconds:
            yield now + seconds
        self.doublings = 0 if self._is_granted else min(self.doublings + 1, MOST_DOUBLINGS)
        if self._wait and not self._wait.is_open:
            self._wait = None

    def stop_waiting(self, port: Port) -> None:
        if self._wait:
            port.abandon(self._wait)
            self._wait = None

    @property
    def _is_granted(self) -> bool:
        return self._wait is not None and granted_token(self._wait) is not None
