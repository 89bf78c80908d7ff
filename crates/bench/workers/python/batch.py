"""Many locks at once with lockfence; src/libraries/batch.rs describes the input and output."""

import asyncio
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from time import perf_counter, sleep

import redis
import redis.asyncio

import lockfence
import lockfence.asyncio


@dataclass
class Round:
    names: list[str]
    is_group: bool
    shared: bool
    limit: int | None


@dataclass
class Stream:
    name: str
    arrivals: list[float]
    hold: float
    wait: float


def rounds() -> Iterator[Round | Stream]:
    for line in sys.stdin:
        name, kind, size, *pace = line.split()
        count = int(size)
        if kind == "stream":
            gap, hold, wait = (int(ms) / 1000 for ms in pace)
            began = perf_counter()
            yield Stream(name, [began + number * gap for number in range(count)], hold, wait)
            continue
        names = [name if kind in ("readers", "semaphore") else f"{name}:{number}" for number in range(count)]
        yield Round(names, kind == "group", kind == "readers", count if kind == "semaphore" else None)


def report(began: float, acquired: float) -> None:
    print(acquired - began, perf_counter() - acquired, flush=True)


def report_readers(readers: list[tuple[bool, float]]) -> None:
    print(sum(is_admitted for is_admitted, _ in readers), max(waited for _, waited in readers), flush=True)


def with_threads(port: int) -> None:
    locks = lockfence.Lockfence(redis.Redis("127.0.0.1", port))

    def read(stream: Stream) -> tuple[bool, float]:
        lock = locks.lock(stream.name, shared=True, blocking_timeout=stream.wait)
        asked = perf_counter()
        is_admitted = lock.acquire()
        waited = perf_counter() - asked
        if is_admitted:
            sleep(stream.hold)
            lock.release()
        return is_admitted, waited

    with ThreadPoolExecutor(max_workers=sys.maxsize) as threads:  # later rounds reuse the threads
        for work in rounds():
            if isinstance(work, Stream):
                readers = []
                for arrival in work.arrivals:
                    sleep(max(0, arrival - perf_counter()))
                    readers.append(threads.submit(read, work))
                report_readers([reader.result() for reader in readers])
                continue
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

    async def read(stream: Stream, arrival: float) -> tuple[bool, float]:
        await asyncio.sleep(arrival - perf_counter())
        lock = locks.lock(stream.name, shared=True, blocking_timeout=stream.wait)
        asked = perf_counter()
        is_admitted = await lock.acquire()
        waited = perf_counter() - asked
        if is_admitted:
            await asyncio.sleep(stream.hold)
            await lock.release()
        return is_admitted, waited

    for work in rounds():
        if isinstance(work, Stream):
            report_readers(await asyncio.gather(*(read(work, arrival) for arrival in work.arrivals)))
            continue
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
