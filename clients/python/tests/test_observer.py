"""The observer hears of each wait and each hold once, in the caller's context, and changes no result."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Any

import pytest
import redis
from redis.exceptions import LockError
from relay import Relay
from servers import Server, eventually
from test_readers import until
from test_threads import in_line, info, is_free

from lockfence import LockEvent, Lockfence, LockHeld, LockLost, NoQuorum
from lockfence.asyncio import Lockfence as AsyncLockfence
from lockfence.testing import AsyncFakeLockfence, FakeLockfence
from lockfence.transport import log
from lockfence.transport.locks.link import Link


class Events(list[LockEvent]):
    def outcomes(self) -> list[str]:
        return [f"{event.phase} {event.outcome}" for event in self]


@pytest.fixture
def events() -> Events:
    return Events()


@pytest.fixture
def locks(relay: Relay, events: Events) -> Lockfence:
    return Lockfence(relay.client(), observer=events.append)


@pytest.mark.parametrize("is_fake", [False, True])
@pytest.mark.usefixtures("unhurried")
def test_granted_held_and_released(locks: Lockfence, events: Events, name: str, is_fake: bool) -> None:
    locks = FakeLockfence(observer=events.append) if is_fake else locks
    with pytest.raises(ZeroDivisionError), locks.lock(name) as lock:
        assert not locks.lock(name).acquire(blocking=False)
        with pytest.raises(LockHeld), locks.lock(name, blocking_timeout=0.05):
            pass
        raise ZeroDivisionError
    with pytest.raises(LockError, match="not held"):
        lock.release()
    assert events.outcomes() == ["wait granted", "wait held", "wait held", "hold released"]
    assert {(event.names, event.error) for event in events} == {((name,), None)}
    assert 0.05 <= events[2].duration <= events[3].duration


def test_mistakes_report_nothing(locks: Lockfence, events: Events, name: str) -> None:
    with locks.lock(name) as lock:
        for mistake in (
            lock.acquire,
            locks.lock(name).acquire,
            locks.lock(None).acquire,
            locks.lock(name, blocking_timeout="soon").acquire,
            partial(locks.resume, "nonsense"),
        ):
            with pytest.raises((LockError, NoQuorum, TypeError)):
                mistake()
    assert events.outcomes() == ["wait granted", "hold released"]


@pytest.mark.usefixtures("unhurried")
def test_a_group_reports_once(locks: Lockfence, client: redis.Redis, events: Events, name: str) -> None:
    names = [f"{name}{number}" for number in range(4)]
    with locks.lock_all(reversed(names)) as group:
        group.locks[0].release()
        assert not locks.lock_all(names).acquire(blocking_timeout=0.05)
    with pytest.raises(LockLost) as lost, locks.lock_all(names):
        client.execute_command("LOCK.BREAK", names[1])
    assert events.outcomes() == ["wait granted", "wait held", "hold released", "wait granted", "hold lost"]
    assert {event.names for event in events} == {tuple(names)} and events[-1].error is lost.value


@pytest.mark.parametrize("ending", ["release", "detach", "__enter__"])
def test_a_lost_lock(events: Events, name: str, ending: str) -> None:
    locks = FakeLockfence(observer=events.append)
    with locks.lock(name) as first:
        lock = locks.resume(first.detach())
    events.clear()
    locks.break_lock(name)
    with pytest.raises(LockLost) as lost:
        getattr(lock, ending)()
    with suppress(LockError):
        lock.release()
    assert events.outcomes() == ["hold lost"] and events[0].error is lost.value


@pytest.mark.parametrize("hold_at_least", [0, 10])
def test_an_unconfirmed_release(locks: Lockfence, relay: Relay, events: Events, name: str, hold_at_least: int) -> None:
    with locks.lock(name, hold_at_least=hold_at_least):
        relay.cuts = lambda latest: True
    relay.cuts = lambda latest: False
    assert events.outcomes() == ["wait granted", "hold failed"] and isinstance(events[1].error, NoQuorum)


def test_a_failure_does_not_show_the_owner(start: Callable[..., Server], events: Events, name: str) -> None:
    locks = Lockfence(start(plain=True).client(), holder="secret", observer=events.append)
    with pytest.raises(NoQuorum, match="not loaded") as failed:
        locks.lock(name).acquire()
    assert events.outcomes() == ["wait failed"] and events[0].error is failed.value
    assert "secret" not in f"{events} {failed.value.__cause__}"


def test_a_cancelled_task_reports_in_its_context_after_leaving_the_queue(name: str) -> None:
    request: ContextVar[str] = ContextVar("request", default="first")
    seen = []

    def observe(event: LockEvent) -> None:
        seen.append((event.outcome, type(event.error), request.get(), locks._drivers.current().is_awaited(b"lock")))

    async def second() -> None:
        request.set("second")
        await locks.lock("lock").acquire()

    async def main() -> None:
        async with locks.lock("lock"):
            task = asyncio.create_task(second())
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])

    locks = AsyncFakeLockfence(observer=observe)
    asyncio.run(main())
    assert seen == [
        ("granted", type(None), "first", False),
        ("cancelled", asyncio.CancelledError, "second", False),
        ("released", type(None), "first", False),
    ]


@pytest.mark.parametrize(("is_repeated", "outcome"), [(False, "hold released"), (True, "hold failed")])
def test_a_cancelled_release(relay: Relay, events: Events, name: str, is_repeated: bool, outcome: str) -> None:
    """anyio repeats a cancellation at every `await`, so the task cannot wait for the server's reply."""

    async def main() -> None:
        lock = AsyncLockfence(redis.asyncio.Redis(port=relay.port), observer=events.append).lock(name)
        await lock.acquire()
        relay.holds = lambda latest: latest[0] == b"LOCK.RELEASE"
        task = asyncio.create_task(lock.release())
        await until(lambda: relay.count(b"LOCK.RELEASE"))
        while task.cancel() and is_repeated:
            await asyncio.sleep(0)
        relay.holds = lambda latest: False
        await asyncio.wait([task])

    asyncio.run(main())
    assert events.outcomes() == ["wait granted", outcome]


def test_ctrl_c_during_a_release_is_no_loss(locks: Lockfence, relay: Relay, events: Events, name: str) -> None:
    """The release is repeated, and finds the lease gone."""

    def interrupt(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and frame.f_code is Link.data_received.__code__:
            raise KeyboardInterrupt

    lock = locks.lock(name, 600)
    lock.acquire()
    with pytest.raises(KeyboardInterrupt):
        sys.setprofile(interrupt)  # the exception removes it
        lock.release()
    assert relay.count(b"LOCK.RELEASE") > 1 and events.outcomes() == ["wait granted", "hold released"]


def test_a_slow_observer_delays_only_its_caller(server: Server, name: str) -> None:
    def observe(event: LockEvent) -> None:
        if threading.current_thread() is slow and event.phase == "wait":
            go_on.wait(60)

    locks, go_on = Lockfence(server.client(), observer=observe), threading.Event()
    first = locks.lock(name, shared=True)
    slow = threading.Thread(target=first.acquire)
    slow.start()
    eventually(lambda: info(server, name).get("holders"))
    with locks.lock(name, shared=True, blocking_timeout=30):
        assert slow.is_alive() and not in_line(locks, name)
    go_on.set()
    slow.join()
    first.release()


def test_its_errors_change_nothing(server: Server, name: str, mistakes: pytest.LogCaptureFixture) -> None:
    locks = Lockfence(server.client(), observer=lambda event: 1 / 0)
    with locks.lock(name) as lock:
        assert lock.owned() and not locks.lock(name).acquire(blocking=False)
    log.flush()
    (record,) = [record for record in mistakes.records if record.module == "observer"]
    assert record.levelname == "WARNING" and "ZeroDivisionError" in record.getMessage() and is_free(server, name)


def test_an_interrupt_in_it_leaves_no_lock(server: Server, events: Events, name: str) -> None:
    def observe(event: LockEvent) -> None:
        events.append(event)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        Lockfence(server.client(), observer=observe).lock(name).acquire()
    assert events.outcomes() == ["wait granted"] and is_free(server, name)


class AsyncCallable:
    async def __call__(self, event: LockEvent) -> None:
        pass


@pytest.mark.parametrize("observer", ["text", False, asyncio.sleep, AsyncCallable()])
def test_it_must_be_a_regular_function(observer: Any) -> None:
    with pytest.raises(TypeError, match="observer must be"):
        FakeLockfence(observer=observer)


@pytest.mark.parametrize("names", [["a"], ["a", "b"]])
def test_a_loss_behind_a_guard(events: Events, names: list[str]) -> None:
    """`if lock.owned(): lock.release()` never releases. Another thread's question is no such guard."""
    locks = FakeLockfence(observer=events.append)
    lock = locks.lock_all(names)
    for ending in (lambda: None, lock.release):  # the next acquire, or a release, reports nothing more
        events.clear()
        assert lock.acquire() and lock.owned()
        locks.break_lock("a")
        with ThreadPoolExecutor(1) as other:
            assert not other.submit(lock.owned).result() and len(events) == 1
        assert not lock.owned() and not lock.owned()
        with suppress(LockLost):
            ending()
        assert events.outcomes() == ["wait granted", "hold lost"] and events[1].error is lock.lost


@pytest.mark.usefixtures("no_checks")
def test_a_release_that_a_guard_skipped_in_an_outage(locks: Lockfence, relay: Relay, events: Events, name: str) -> None:
    lock = locks.lock(name, 600, renew=False)
    assert lock.acquire()
    relay.cuts = lambda latest: True
    with pytest.raises(NoQuorum):
        lock.owned()
    relay.cuts = lambda latest: False
    assert lock.acquire()
    assert events.outcomes() == ["wait granted", "hold released", "wait granted"]
    lock.release()
