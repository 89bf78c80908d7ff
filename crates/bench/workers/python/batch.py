"""Many locks at once with lockfence; src/libraries/batch.rs describes the input and output."""

import asyncio
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from time import perf_counter

import lockfence
import lockfence.asyncio
import redis
import redis.asyncio


@dataclass
class Round:
    names: list[str]
    is_group: bool
    shared: bool
    limit: int | None


def rounds() -> Iterator[Round]:
    for line in sys.stdin:
        name, kind, size = line.split()
        count = int(size)
        names = [name if kind in ("readers", "semaphore") else f"{name}:{number}" for number in range(count)]
        yield Round(names, kind == "group", kind == "readers", count if kind == "semaphore" else None)


def report(began: float, acquired: float) -> None:
    print(acquired - began, perf_counter() - acquired, flush=True)


def with_threads(port: int) -> None:
    locks = lockfence.Lockfence(redis.Redis("127.0.0.1", port))
    with ThreadPoolExecutor(max_workers=sys.maxsize) as threads:  # later rounds reuse the threads
        for work in rounds():
            began = perf_counter()
            holders: list[lockfence.Lock | lockfence.LockGroup] = (
                [locks.lock_all(work.names)]
                if work.is_group
                else [locks.lock(name, shared=work.shared, limit=work.limit) for name in work.names]
            )
            list(threads.map(lambda holder: holder.acquire(), holders))
            acquired = perf_counter()
            list(threads.map(lambda holder: holder.release(), holders))
            report(began, acquired)


async def with_tasks(port: int) -> None:
    locks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(host="127.0.0.1", port=port))
    for work in rounds():
        began = perf_counter()
        holders: list[lockfence.asyncio.Lock | lockfence.asyncio.LockGroup] = (
            [locks.lock_all(work.names)]
            if work.is_group
            else [locks.lock(name, shared=work.shared, limit=work.limit) for name in work.names]
        )
        await asyncio.gather(*(holder.acquire() for holder in holders))
        acquired = perf_counter()
        await asyncio.gather(*(holder.release() for holder in holders))
        report(began, acquired)


if __name__ == "__main__":
    driver, port = sys.argv[1], int(sys.argv[2])
    if driver == "asyncio":
        asyncio.run(with_tasks(port))
    else:
        with_threads(port)
