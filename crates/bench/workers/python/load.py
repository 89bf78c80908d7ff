"""Many concurrent requests with lockfence or redis-py; src/libraries/load.rs describes the input and output."""

import asyncio
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from time import perf_counter

import redis
import redis.asyncio

import lockfence
import lockfence.asyncio

TTL_SECONDS = 30


@dataclass
class Round:
    names: list[str]
    began: float
    end: float
    reads: range
    writes: range


def rounds() -> Iterator[Round]:
    for line in sys.stdin:
        name, *numbers = line.split()
        requests, round_ms, reads, writes = map(int, numbers)
        names = [f"{name}:{number}" for number in range(requests)]
        began = perf_counter()
        yield Round(names, began, began + round_ms / 1000, range(reads), range(writes))


def with_threads(port: int, is_peer: bool) -> None:
    client = redis.Redis("127.0.0.1", port)
    locks = lockfence.Lockfence(client)

    def ours(work: Round, name: str) -> None:
        with locks.lock(name) as lock:
            for _ in work.reads:
                lock.call("GET", f"{name}:data")
            for _ in work.writes:
                lock.write(f"{name}:data", "value")

    def peer(work: Round, name: str) -> None:
        with client.lock(name, timeout=TTL_SECONDS):
            for _ in work.reads:
                client.get(f"{name}:data")
            for _ in work.writes:
                client.set(f"{name}:data", "value")

    cycle = peer if is_peer else ours

    def repeat(work: Round, name: str) -> int:
        turns = 0
        while perf_counter() < work.end:
            cycle(work, name)
            turns += 1
        return turns

    with ThreadPoolExecutor(max_workers=sys.maxsize) as threads:  # later rounds reuse the threads
        for work in rounds():
            turns = sum(threads.map(partial(repeat, work), work.names))
            print(turns, perf_counter() - work.began, flush=True)


async def with_tasks(port: int, is_peer: bool) -> None:
    client = redis.asyncio.Redis(host="127.0.0.1", port=port)
    locks = lockfence.asyncio.Lockfence(client)

    async def ours(work: Round, name: str) -> None:
        async with locks.lock(name) as lock:
            for _ in work.reads:
                await lock.call("GET", f"{name}:data")
            for _ in work.writes:
                await lock.write(f"{name}:data", "value")

    async def peer(work: Round, name: str) -> None:
        async with client.lock(name, timeout=TTL_SECONDS):
            for _ in work.reads:
                await client.get(f"{name}:data")
            for _ in work.writes:
                await client.set(f"{name}:data", "value")

    cycle = peer if is_peer else ours

    async def repeat(work: Round, name: str) -> int:
        turns = 0
        while perf_counter() < work.end:
            await cycle(work, name)
            turns += 1
        return turns

    for work in rounds():
        turns = sum(await asyncio.gather(*(repeat(work, name) for name in work.names)))
        print(turns, perf_counter() - work.began, flush=True)


if __name__ == "__main__":
    driver, port = sys.argv[1], int(sys.argv[2])
    is_peer = driver.startswith("redis-py")
    if driver.endswith("asyncio"):
        asyncio.run(with_tasks(port, is_peer))
    else:
        with_threads(port, is_peer)
