"""An acquire that fails because of the server is logged, and does not look like a held lock."""

from __future__ import annotations

import asyncio
import logging
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from servers import Server, eventually
from test_threads import in_line, info

import lockfence.asyncio
from lockfence import Lockfence, NoQuorum, failures
from lockfence.protocol.messages import NO_ANSWER, Failure
from lockfence.transport import log

PHRASE = "could not be acquired"
Lines = Callable[[], list[str]]
Kinds = pytest.mark.parametrize("kind", ["threads", "asyncio"])


@pytest.fixture
def lines(name: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Lines:
    monkeypatch.setattr(log, "PATIENCE", 60)
    monkeypatch.setattr(failures, "_reminders", {})
    return lambda: [line for line in caplog.messages if PHRASE in line and name in line]


def locks_of(kind: str, server: Server, **settings: Any) -> Any:
    if kind == "asyncio":
        return lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port, **settings))
    return Lockfence(server.client(**settings))


async def call(method: Callable[..., Any], *arguments: object, **options: object) -> Any:
    """A method of either kind of lock, beside the event loop's other tasks."""
    if asyncio.iscoroutinefunction(method):
        return await method(*arguments, **options)
    return await asyncio.to_thread(method, *arguments, **options)


@Kinds
@pytest.mark.usefixtures("unhurried")
def test_each_cause_is_logged_once_before_the_call_returns(
    start: Callable[..., Server], name: str, kind: str, lines: Lines
) -> None:
    server, plain = start(), start(plain=True)
    admin = server.client()
    admin.execute_command("ACL SETUSER", "reader", "on", ">secret", "~*", "+@connection")

    async def fails(target: Server, cause: str, **login: str) -> None:
        before = len(lines())
        for wait in (0, 0.05):
            with pytest.raises(NoQuorum):
                await call(locks_of(kind, target, **login).lock(f"{name}{wait}", holder="OWNER").acquire, True, wait)
            (line,) = lines()[before:]
            assert cause in line and f":{target.port}/0" in line
            assert "OWNER" not in line and "secret" not in line

    async def main() -> None:
        await fails(plain, "module")
        await fails(server, "password", username="reader", password="secret2")
        await fails(server, "NOPERM", username="reader", password="secret")
        admin.config_set("maxmemory", 1)
        await fails(server, "OOM")
        admin.config_set("maxmemory", 0)
        admin.replicaof("127.0.0.1", plain.port)
        await fails(server, "READONLY")
        server.kill()
        await fails(server, "ConnectionError")

    asyncio.run(main())


@Kinds
@pytest.mark.parametrize("forbidden", ["lock.acquire", "lock.extend"])
def test_a_group(start: Callable[..., Server], name: str, kind: str, lines: Lines, forbidden: str) -> None:
    server = start(f"user default on nopass ~* +@all -{forbidden}")
    with pytest.raises(NoQuorum):
        asyncio.run(call(locks_of(kind, server).lock_all([name, f"{name}2"]).acquire))
    assert ["NOPERM" in line for line in lines()] == [True]


@Kinds
def test_a_wait_that_keeps_failing(
    start: Callable[..., Server], name: str, kind: str, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "WARNS_AFTER", 0.2)
    server = start("maxmemory 1")

    async def main() -> None:
        lock = locks_of(kind, server).lock(name)
        waiting = asyncio.create_task(call(lock.acquire, blocking_timeout=60))
        await asyncio.to_thread(eventually, lines)
        server.client().config_set("maxmemory", 0)
        assert await waiting
        await call(lock.release)

    asyncio.run(main())
    assert ["OOM" in line and "keeps trying" in line for line in lines()] == [True]


def refusals(server: Server) -> int:
    return int(server.client().info("errorstats").get("errorstat_OOM", {"count": 0})["count"])


@pytest.mark.usefixtures("unhurried")
def test_a_cancellation_is_logged_only_while_the_server_fails(
    start: Callable[..., Server], name: str, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "WARNS_AFTER", 600)
    server = start()
    admin = server.client()
    admin.execute_command("LOCK.ACQUIRE", name, "rival", 600_000)

    def accepted() -> int:
        return int(admin.info("commandstats")["cmdstat_lock.acquire"]["calls"])

    async def main() -> None:
        locks = locks_of("asyncio", server)
        assert not await locks.lock(name).acquire(blocking=False)
        assert not await locks.lock(name).acquire(blocking_timeout=0.05)
        for recovers in (True, False):
            admin.config_set("maxmemory", 1)
            admin.config_resetstat()
            waiting = asyncio.create_task(locks.lock(name).acquire())
            await asyncio.to_thread(eventually, lambda: refusals(server) > 1)
            if recovers:
                admin.config_set("maxmemory", 0)
                await asyncio.to_thread(eventually, lambda: accepted() > 1)
            waiting.cancel()
            await asyncio.wait([waiting])
            assert waiting.cancelled() and len(lines()) == (0 if recovers else 1)

    asyncio.run(main())


@Kinds
@pytest.mark.usefixtures("unhurried")
def test_a_timeout_behind_a_local_waiter_tells_the_failure(
    start: Callable[..., Server], name: str, kind: str, lines: Lines
) -> None:
    server = start()
    server.client().execute_command("LOCK.ACQUIRE", name, "rival", 600_000)

    async def main() -> None:
        locks = locks_of(kind, server)
        head = locks.lock(name)
        first = asyncio.create_task(call(head.acquire, blocking_timeout=60))
        await asyncio.to_thread(eventually, lambda: info(server, name)["waiters"])
        assert not await call(locks.lock(name).acquire, blocking_timeout=0.05)
        assert not lines()
        server.kill()
        with pytest.raises(NoQuorum):
            await call(locks.lock(name).acquire, blocking_timeout=0.05)
        assert lines() and not in_line(locks, name)
        server.start()
        assert await first
        await call(head.release)

    asyncio.run(main())


def test_reminders_are_rare_and_take_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    logged: list[str] = []
    monkeypatch.setattr(failures, "_reminders", {})
    monkeypatch.setattr(log, "warn_soon", lambda text, *words: logged.append(text % words))
    broken = Failure.from_reply("ERR two\nlines")
    for now, failure in [(0, NO_ANSWER), (1, broken), (599, NO_ANSWER), (600, NO_ANSWER), (600, broken)]:
        failures.warn_of_acquire(f"at {now}", ["HOST"], {0: failure}, now)
    assert [line.split()[2] for line in logged] == ["0", "1", "600"]
    assert all(line.isprintable() for line in logged)
    for number in range(2 * failures.MOST_CAUSES):
        failures.warn_of_acquire("lock", [f"HOST{number}"], {0: NO_ANSWER}, 600)
    assert len(failures._reminders) <= failures.MOST_CAUSES


def test_the_line_survives_an_immediate_exit(start: Callable[..., Server]) -> None:
    program = """
import os, sys, redis, lockfence
lockfence.transport.log.PATIENCE = 60
try:
    lockfence.Lockfence(redis.Redis(port=int(sys.argv[1]))).lock("job").acquire(blocking=False)
finally:
    os._exit(0)
"""
    command = [sys.executable, "-c", program, str(start(plain=True).port)]
    ended = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True)
    assert f'"job" {PHRASE}' in ended.stderr


def test_a_stalled_log_does_not_block_the_event_loop(
    start: Callable[..., Server], name: str, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, stalls, flows = start(plain=True), threading.Event(), threading.Event()
    monkeypatch.setattr(logging.getLogger("lockfence"), "filters", [lambda _: stalls.set() or flows.wait(30)])

    async def main() -> None:
        failing = asyncio.create_task(locks_of("asyncio", plain).lock(name).acquire())
        assert await asyncio.to_thread(stalls.wait, 30)
        assert not failing.done()
        flows.set()
        with pytest.raises(NoQuorum):
            await failing

    asyncio.run(main())
    assert len(lines()) == 1


def test_an_outage_is_not_a_lock_error(start: Callable[..., Server]) -> None:
    with pytest.raises(NoQuorum) as raised, Lockfence(start(plain=True).client()).lock("a"):
        pass
    copied = pickle.loads(pickle.dumps(raised.value))
    assert isinstance(copied, redis.ConnectionError) and not isinstance(copied, redis.exceptions.LockError)
    assert (str(copied), copied.lock_name) == (str(raised.value), "a")
