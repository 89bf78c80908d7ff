"""The worker for Python's libraries; src/libraries/team.rs describes its input and output."""

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from importlib.metadata import version
from time import perf_counter, sleep

import redis
import redis_lock

from lockfence import Lockfence

TTL_SECONDS = 30

# Takes the name of the lock and the setting.
NewLock = Callable[[str, str], AbstractContextManager[object]]


def connect(library: str, ports: list[str]) -> NewLock:
    # python-redis-lock waits with BLPOP, which a socket timeout would interrupt.
    clients = [redis.Redis("127.0.0.1", int(port), socket_timeout=None) for port in ports]
    match library:
        case "lockfence":
            locks = Lockfence(clients if len(clients) > 1 else clients[0])
            return lambda name, _: locks.lock(name, timeout=TTL_SECONDS)
        case "redis-py":
            return lambda name, setting: (
                clients[0].lock(name, timeout=TTL_SECONDS)
                if setting == "default"
                else clients[0].lock(name, timeout=TTL_SECONDS, sleep=int(setting) / 1000)
            )
        case "python-redis-lock":
            return lambda name, _: redis_lock.Lock(clients[0], name, expire=TTL_SECONDS)
    raise ValueError(f"unknown library: {library}")


def main(library: str, *ports: str) -> None:
    new_lock = connect(library, list(ports))
    print(version("redis" if library == "redis-py" else library), flush=True)

    for line in sys.stdin:
        name, hold_ms, round_ms, setting = line.split()
        hold = int(hold_ms) / 1000
        end = perf_counter() + int(round_ms) / 1000
        grants, longest = 0, 0.0
        while (asked := perf_counter()) < end:
            with new_lock(name, setting):
                granted = perf_counter()
                if hold:
                    sleep(hold)
            longest = max(longest, granted - asked)
            grants += granted < end
        print(grants, longest * 1000, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
