"""What the library logs about a quorum's servers, and a log that stalls."""

import asyncio
import logging
import threading
from contextvars import ContextVar

import pytest
import redis.asyncio
from servers import SHORT_TTL, Proxy, eventually

import lockfence.asyncio
from lockfence import Lockfence
from lockfence.protocol.messages import NO_ANSWER, Cause, Failure
from lockfence.transport import log
from lockfence.transport.locks.outages import Outages

LEASE, CHECK = b"LOCK.EXTEND", b"FENCE.CHECK"
FULL, FORBIDDEN, OTHER_DATA = map(Failure.from_reply, ["OOM full", "NOPERM no", "WRONGTYPE other"])
ECHOED = Failure(Cause.FINAL, "unknown command 'HELLO', with args beginning with: 'AUTH' 'me' 'secret'")
SILENT, BACK = "keeps failing: no answer in time", "is back"


def at(*times, reply=NO_ANSWER, command=LEASE):
    return [(command, reply, time) for time in times]


CASES = {
    "short": (at(0, 2, 4.9) + at(5, reply=1) + at(6, 10), {}),
    "twice": (at(0, 5, 9) + at(10, 11, reply=1) + at(12, 17), {5: SILENT, 10: BACK, 17: SILENT}),
    "two blips": (at(0, 3, 60, 63), {}),
    "seldom asked": (at(0, 60, 120), {120: SILENT}),
    "an answer is read late": (at(1, 6) + at(0, reply=1), {6: SILENT}),
    "failures are read late": (at(9, reply=1) + at(0, 6), {}),
    "only checks work": (at(0, 5, reply=FULL) + at(6, reply=1, command=CHECK), {5: "keeps failing: OOM full"}),
    "checks are forbidden": (at(0, 6, reply=FORBIDDEN, command=CHECK), {}),
    "a wrong name": (at(0, 6, reply=OTHER_DATA), {}),
    "a password": (at(0, 6, reply=ECHOED), {6: "keeps failing: unknown command 'HELLO'"}),
}


@pytest.mark.parametrize("case", CASES)
def test_what_counts_as_an_outage(case, monkeypatch):
    replies, expected = CASES[case]
    lines, told, outages = [], {}, Outages(("HOST",))
    monkeypatch.setattr(log, "warn_soon", lambda text, *words: "HOST" in words and lines.append(text % words))
    for command, reply, asked in replies:
        outages.note(0, command, reply, asked)
        if lines:
            told[asked] = lines.pop().partition("HOST ")[2]
    assert told == expected


def test_each_failing_server_is_reported_once_and_a_slow_one_is_not(start, name, caplog):
    """Four quorums with threads in database 0, and four with asyncio in database 1."""
    first, second, dead, hung, guarded, distant = (start() for _ in range(6))
    slow = Proxy(distant)
    slow.delay = 0.05
    dead.kill()
    hung.pause()
    causes = {dead: "ConnectionError", hung: "Timeout", guarded: "password"}

    def lock_with(third, factory, client, db):
        login = {"username": "worker", "password": "secret"} if third is guarded else {}
        clients = [client(port=first.port, db=db), client(port=second.port, db=db)]
        return factory([*clients, client(port=third.port, db=db, **login)]).lock(f"{name}{third.port}", 6)

    def lines(server, db):
        return [line for line in caplog.messages if f":{server.port}/{db} " in line]

    async def each_has(count):
        await asyncio.to_thread(
            eventually, lambda: all(len(lines(each, db)) >= count for each in causes for db in (0, 1))
        )

    async def main():
        blocking = [lock_with(third, Lockfence, redis.Redis, 0) for third in (*causes, slow)]
        awaited = [lock_with(third, lockfence.asyncio.Lockfence, redis.asyncio.Redis, 1) for third in (*causes, slow)]
        assert all(lock.acquire() for lock in blocking)
        assert all([await lock.acquire() for lock in awaited])
        await each_has(1)
        dead.start()
        hung.resume()
        guarded.client().execute_command("ACL SETUSER", "worker", "on", ">secret", "~*", "+@all")
        await each_has(2)
        for one, other in zip(blocking, awaited, strict=True):
            one.release()
            await other.release()

    asyncio.run(main())
    slow.close()
    assert "secret" not in caplog.text
    assert {record.module for record in caplog.records if BACK in record.message} == {"outages"}
    for db in (0, 1):
        assert not lines(slow, db)
        for server, cause in causes.items():
            failing, back = lines(server, db)
            assert cause in failing and BACK in back


def test_a_record_factory_that_needs_its_context_costs_no_lock(start, name, caplog, monkeypatch):
    monkeypatch.setattr("lockfence.transport.locks.outages.WARNS_AFTER", 0.5)
    servers, request = [start() for _ in range(3)], ContextVar("request")
    request.set("mine")

    def with_request(*parts):
        record = logging.LogRecord(*parts)
        record.request = request.get()
        return record

    monkeypatch.setattr(logging, "_logRecordFactory", with_request)
    servers[0].kill()
    with Lockfence([redis.Redis(port=server.port) for server in servers]).lock(name, SHORT_TTL) as lock:
        eventually(lambda: f":{servers[0].port}/0 keeps failing" in caplog.text)
        lock.extend()


def test_an_odd_name_is_logged_on_the_callers_thread(locks, name, monkeypatch):
    threads = []
    monkeypatch.setattr(logging.getLogger("lockfence"), "filters", [lambda _: threads.append(threading.get_ident())])
    locks.lock(f"{name} ")
    assert threads == [threading.get_ident()]


def test_a_stalled_log_costs_no_lock(start, name, caplog, monkeypatch):
    monkeypatch.setattr("lockfence.transport.locks.outages.WARNS_AFTER", 0.5)
    server, dead, flows = start(), start(), threading.Event()
    dead.kill()
    places = [{"port": server.port, "db": 0}, {"port": server.port, "db": 1}, {"port": dead.port}]
    monkeypatch.setattr(logging.getLogger("lockfence"), "filters", [lambda _: flows.wait(60)])

    async def main():
        locks = lockfence.asyncio.Lockfence([redis.asyncio.Redis(**place) for place in places])
        with Lockfence([redis.Redis(**place) for place in places]).lock(name, SHORT_TTL):
            async with locks.lock(f"{name}2", SHORT_TTL), locks.lock(f"{name} odd "):
                await asyncio.sleep(SHORT_TTL + 0.2)

    try:
        asyncio.run(main())
    finally:
        flows.set()
    for words in ("same server", f":{dead.port}/0 keeps failing"):
        eventually(lambda words=words: caplog.text.count(words) == 2)
