"""Many concurrent requests with the Python library; src/libraries/load.rs describes the input and output."""

import asyncio
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from time import perf_counter

import lockfence
import lockfence.asyncio
import redis
import redis.asyncio


def rounds() -> Iterator[tuple[list[str], float, float]]:
    """The names of the locks, the start and the end."""
    for line in sys.stdin:
        name, requests, round_ms = line.split()
        began = perf_counter()
        yield [f"{name}:{number}" for number in range(int(requests))], began, began + int(round_ms) / 1000


def with_threads(port: int) -> None:
    locks = lockfence.Lockfence(redis.Redis("127.0.0.1", port))

    def repeat(end: float, name: str) -> int:
        turns = 0
        while perf_counter() < end:
            with locks.lock(name) as lock:
                lock.write(f"{name}:data", "value")
            turns += 1
        return turns

    with ThreadPoolExecutor(max_workers=sys.maxsize) as threads:  # later rounds reuse the threads
        for names, began, end in rounds():
            turns = sum(threads.map(partial(repeat, end), names))
            print(turns / (perf_counter() - began), flush=True)


async def with_tasks(port: int) -> None:
    locks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(host="127.0.0.1", port=port))

    async def repeat(end: float, name: str) -> int:
        turns = 0
        while perf_counter() < end:
            async with locks.lock(name) as lock:
                await lock.write(f"{name}:data", "value")
            turns += 1
        return turns

    for names, began, end in rounds():
        turns = sum(await asyncio.gather(*(repeat(end, name) for name in names)))
        print(turns / (perf_counter() - began), flush=True)


if __name__ == "__main__":
    driver, port = sys.argv[1], int(sys.argv[2])
    if driver == "asyncio":
        asyncio.run(with_tasks(port))
    else:
        with_threads(port)
