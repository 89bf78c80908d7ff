"""A waiter tells the server how long it has stood in the local queue, once, and also works with module 2.0.0."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis.asyncio
from relay import Relay, Request
from servers import Server, eventually
from test_threads import in_line, info

import lockfence.asyncio
from lockfence import Lockfence

BEHIND = 3
STOOD = 0.05
SETUPS = pytest.mark.parametrize(("size", "options"), [(1, {}), (1, {"limit": 1}), (3, {})])


@pytest.fixture
def relays(start: Callable[..., Server], size: int) -> Iterator[list[Relay]]:
    relays = [Relay(start()) for _ in range(size)]
    yield relays
    for relay in relays:
        relay.close()


def as_module_2_0_0(request: Request) -> str | None:
    return "ERR WAITED needs SHARED" if b"WAITED" in request and b"SHARED" not in request else None


def waited(relays: list[Relay]) -> list[int]:
    requests = [request for relay in relays for request in relay.requests if b"WAITED" in request]
    return [int(request[request.index(b"WAITED") + 1]) for request in requests]


def waiters(server: Server) -> int:
    return int(server.client().info("lockfence")["lockfence_waiters"])


def wait_in_line(locks: Lockfence, options: dict[str, Any]) -> None:
    """One thread waits at the server, and others behind it. Then each gets the lock."""

    def work() -> None:
        with locks.lock("a", **options):
            pass

    with ThreadPoolExecutor(1 + BEHIND) as threads, locks.lock("a", **options):
        waiters = [threads.submit(work) for _ in range(1 + BEHIND)]
        eventually(lambda: locks._drivers.current().locally_waiting(b"a") == BEHIND)
        time.sleep(STOOD)
    for waiter in waiters:
        waiter.result()


@SETUPS
@pytest.mark.usefixtures("patient")
def test_only_those_who_stood_in_line_send_their_time_and_only_once(
    relays: list[Relay], options: dict[str, Any]
) -> None:
    began = time.monotonic()
    wait_in_line(Lockfence([relay.client() for relay in relays]), options)
    times = waited(relays)
    assert len(times) == BEHIND and all(1000 * STOOD <= ms <= 1000 * (time.monotonic() - began) for ms in times)


@SETUPS
@pytest.mark.usefixtures("patient")
def test_module_2_0_0_refuses_it_once_for_each_local_queue(
    relays: list[Relay], options: dict[str, Any], mistakes: pytest.LogCaptureFixture
) -> None:
    for relay in relays:
        relay.refuses = as_module_2_0_0
    locks = Lockfence([relay.client() for relay in relays])
    for queues in (1, 2):
        wait_in_line(locks, options)
        assert len(waited(relays)) == queues and not mistakes.records
        gc.collect()


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("refuses", [as_module_2_0_0, lambda request: None], ids=["2.0.0", "current"])
@pytest.mark.usefixtures("patient")
def test_a_wait_that_ends_in_line_sends_its_time_with_its_last_try(
    relays: list[Relay], refuses: Callable[[Request], str | None]
) -> None:
    async def main() -> None:
        locks = lockfence.asyncio.Lockfence([redis.asyncio.Redis(port=relay.port) for relay in relays])
        async with locks.lock("a"):
            head = asyncio.create_task(locks.lock("a").acquire())
            await asyncio.to_thread(eventually, lambda: any(waiters(relay.server) for relay in relays))
            assert not await locks.lock("a").acquire(blocking_timeout=1)
            head.cancel()
            await asyncio.wait([head])

    for relay in relays:
        relay.refuses = refuses
    asyncio.run(main())
    (ms,) = waited(relays)
    assert ms >= 500


@pytest.mark.parametrize("size", [3])
@pytest.mark.usefixtures("patient")
def test_the_repeat_for_module_2_0_0_does_not_wait_for_the_other_servers(relays: list[Relay]) -> None:
    def is_repeated() -> bool:
        return any(len(relay.asks()) > 1 for relay in relays)

    async def main() -> None:
        locks = lockfence.asyncio.Lockfence([redis.asyncio.Redis(port=relay.port) for relay in relays])
        async with locks.lock("a", 3600):
            head = asyncio.create_task(locks.lock("a").acquire())
            await asyncio.to_thread(eventually, lambda: any(waiters(relay.server) for relay in relays))
            for relay in relays:
                relay.requests.clear()
                relay.refuses = as_module_2_0_0
                relay.holds = lambda _, relay=relay: bool(relay.asks()) and not waited([relay]) and not is_repeated()
            assert not await locks.lock("a").acquire(blocking_timeout=0.1)
            assert is_repeated()
            head.cancel()
            await asyncio.wait([head])

    asyncio.run(main())


def test_a_lone_reader_in_line_passes_a_later_writer(
    server: Server, client: redis.Redis, locks: Lockfence, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even if its thread wakes late, and the reader before it releases at once."""
    monkeypatch.setattr("lockfence.transport.locks.blocking.READER_PATIENCE", 60_000)
    driver = locks._drivers.current()
    wait_at = driver.wait_at

    async def wake_late(*arguments: Any) -> None:
        await wait_at(*arguments)
        time.sleep(STOOD)

    def read() -> int:
        with locks.lock(name, 600, shared=True) as lock:
            return lock.token

    def write(owner: str) -> Any:
        return client.execute_command("LOCK.ACQUIRE", name, owner, 600_000, "KEEP", 60_000)

    monkeypatch.setattr(driver, "wait_at", wake_late)
    assert write("first")
    with ThreadPoolExecutor(2) as threads:
        reads = [threads.submit(read) for _ in range(2)]
        eventually(lambda: in_line(locks, name) == 1 and info(server, name)["waiters"])
        for waiter in [waiter for waiter in driver._waiters if waiter.joined]:
            waiter.joined -= 30  # a request's time in transit counts against its reader
        assert not write("second")
        client.execute_command("LOCK.RELEASE", name, "first")
        token = eventually(lambda: write("second"))
        client.execute_command("LOCK.RELEASE", name, "second")
    assert max(each.result() for each in reads) < token
