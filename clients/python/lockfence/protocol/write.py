"""A request to the server with the data. Once it may have run, it is never sent again."""

from __future__ import annotations

from .messages import Cause, Command, Port, Request, Steps, jittered, pause

NOT_NOW = frozenset({"LOADING", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "READONLY"})
"""With these errors a server refuses a request before it runs."""

# In seconds.
FOLLOW_INTERVAL = 0.5
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0


def deliver(port: Port, command: Command, retries: int) -> Steps[Request]:
    """Returns the last request. While none has run, it tries `retries` more times within the command's timeout."""
    end, seconds = port.now() + command.timeout, FIRST_PAUSE
    request = yield from _send(port, command, end)
    for _ in range(retries):
        if not _has_not_run(request) or port.now() + seconds >= end:
            break
        yield from pause(port, jittered(port, seconds))
        seconds = min(2 * seconds, LONGEST_PAUSE)
        request = yield from _send(port, command, end)
    return request


def _send(port: Port, command: Command, end: float) -> Steps[Request]:
    request = port.send(0, command)
    try:
        while request.is_open and (now := port.now()) < end:
            until = min(now + FOLLOW_INTERVAL, end)
            yield until
            if request.is_open:
                port.follow(request)
    finally:
        port.abandon(request)  # also if the caller is cancelled: the write must not run after its next one
    return request


def _has_not_run(request: Request) -> bool:
    if request.code or request.is_sent:
        return request.code in NOT_NOW
    return request.cause is not Cause.FINAL
