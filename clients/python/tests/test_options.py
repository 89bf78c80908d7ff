"""Modes, minimum times, replicas, extending, and handing a lock on."""

import asyncio
import json
from contextlib import suppress
from datetime import timedelta
from math import inf, nan

import pytest
import redis.asyncio
from redis import Sentinel
from redis.exceptions import LockError
from servers import ROOT, eventually
from test_asyncio import connect
from test_failed_acquires import Kinds
from test_threads import data, is_free

import lockfence.asyncio
from lockfence import Lockfence, LockLost, NoQuorum
from lockfence.protocol.detached import Detached
from lockfence.transport.coroutines import resolved

DETACHED = json.loads((ROOT / "clients/conformance/shared/detached.json").read_text())


@pytest.fixture(params=[1, 3])
def anywhere(request, server, patient):
    """Locks on one server, and on a quorum of its databases."""
    return Lockfence([server.client(db=db) for db in range(request.param)], holder="web")


@pytest.mark.usefixtures("unhurried")
def test_readers_and_semaphores(locks, name):
    with locks.lock(name, shared=True), locks.lock(name, shared=True):
        assert (locks.info(name).mode, locks.info(name).holders) == ("shared", 2)
        assert not locks.lock(name).acquire(blocking=False)
    with locks.lock(name, limit=2), locks.lock(name, limit=2):
        assert locks.info(name).limit == 2
        assert not locks.lock(name, limit=2).acquire(blocking_timeout=timedelta(milliseconds=10))


def test_who_holds_it(anywhere, name):
    lock, other = anywhere.lock(name, timedelta(minutes=10)), anywhere.lock(name, holder="job/7")
    assert (anywhere.info(name), lock.owned(), lock.locked()) == (None, False, False)
    with lock:
        found = anywhere.info(name)
        assert (found.holder, found.token, found.waiters) == ("web", lock.token, 0) and 500 < found.ttl <= 600
        assert lock.owned() and other.locked() and not other.owned()
    with other:
        assert anywhere.info(name).holder == "job/7" and not lock.owned()


@pytest.mark.parametrize(
    "options",
    [
        *({"timeout": wrong} for wrong in (-1, nan, inf, "30")),
        *({"limit": wrong} for wrong in (0, True, 1.5)),
        {"blocking_timeout": nan},
        {"hold_at_least": -5},
        {"max_hold": 0},
        {"holder": "x" * 500},
        {"min_replicas": -1},
        {"shared": True, "limit": 2},
        {"sharde": True},
        *({flag: "false"} for flag in ("shared", "renew", "blocking")),
    ],
)
def test_a_wrong_option_is_named(locks, name, options):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        locks.lock(name, **options).acquire()


def test_loose_values_keep_their_meaning(locks, name, mistakes):
    for shared, mode in [(0, "exclusive"), ("", "exclusive"), (1, "shared"), ("True", "shared")]:
        with locks.lock(name, shared=shared, blocking_timeout=1):
            assert locks.info(name).mode == mode
    assert [locks.lock(name, timeout).timeout for timeout in (1, True, True)] == [1, 1, 1]
    assert mistakes.messages == ["lockfence: timeout is a time, and True counts as 1 second"]


def test_a_lock_without_renewal_needs_a_timeout(locks, name):
    assert locks.lock(name).timeout == locks.lock(name, 30, renew=False).timeout
    with pytest.raises(ValueError, match="needs a timeout"):
        locks.lock(name, timeout=None, renew=False)
    with pytest.raises(ValueError, match="needs a timeout"):
        locks.lock_all([name, f"{name}2"], renew=False)


@pytest.mark.parametrize("option", ["limit", "min_replicas"])
def test_options_for_one_server_only(server, option):
    with pytest.raises(LockError, match="one server only"):
        Lockfence([server.client(db=db) for db in range(3)]).lock("a", **{option: 2})


def test_without_renewal(anywhere, name):
    told = []
    with pytest.raises(LockLost, match="expired"), anywhere.lock(name, 100, renew=False, on_lost=told.append) as lock:
        assert lock.extend(200) and 250 < anywhere.info(name).ttl <= 301
        assert lock.extend(50, replace_ttl=True) and anywhere.info(name).ttl <= 50
        assert lock.extend() and 50 < anywhere.info(name).ttl <= 100
        lock.extend(0.3, replace_ttl=True)
        eventually(lambda: told)
        with pytest.raises(LockLost):
            lock.extend()


def test_a_renewal_keeps_added_time(locks, name):
    with locks.lock(name) as lock:
        lock.extend(600)
        assert lock.owned() and locks.info(name).ttl > 500


def test_a_minimum_time(anywhere, name):
    with pytest.raises(ZeroDivisionError), anywhere.lock(name, hold_at_least=timedelta(minutes=10)):
        raise ZeroDivisionError
    assert 500 < anywhere.info(name).ttl <= 600


def test_a_minimum_time_outside_of_the_servers_limits(start):
    client = start().client()
    client.execute_command("CONFIG", "SET", "lockfence.min-ttl-ms", 100_000, "lockfence.max-ttl-ms", 300_000)
    locks = Lockfence(client)
    with locks.lock("short", 200, hold_at_least=50):
        pass
    assert 50 < locks.info("short").ttl <= 100
    with pytest.raises(NoQuorum, match="minimum time"), locks.lock("long", 200, hold_at_least=600):
        pass


@Kinds
@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("count", [1, 3])
def test_a_refused_minimum_time_raises(start, kind, count):
    server = start()
    server.client().config_set("lockfence.max-ttl-ms", 300_000)
    api, driver = (lockfence.asyncio, redis.asyncio) if kind == "asyncio" else (lockfence, redis)
    locks = api.Lockfence([driver.Redis(port=server.port, db=db) for db in range(count)])

    async def main():
        for names in ("a", "bc", "def"):  # the last group releases in a batch
            group = locks.lock_all(list(names), 200, hold_at_least=600)
            assert await resolved(group.acquire())
            with pytest.raises(NoQuorum, match=r"minimum time.*ttl-ms"):
                await resolved(group.release())

    asyncio.run(main())


@pytest.mark.parametrize("hold_at_least", [100, 900])
def test_a_release_that_keeps_a_minimum_time_is_repeated(start, hold_at_least):
    client = start().client()
    locks = Lockfence(client)
    with suppress(NoQuorum), locks.lock("lock", 500, hold_at_least=hold_at_least):
        client.config_set("min-replicas-to-write", 1)
    assert 400 < locks.info("lock").ttl <= 500
    client.config_set("min-replicas-to-write", 0)
    eventually(lambda: hold_at_least - 100 < locks.info("lock").ttl <= hold_at_least)


@pytest.mark.long
def test_replicas(start, name):
    primary = start()
    locks = Lockfence(primary.client(), min_replicas=1)
    with pytest.raises(NoQuorum, match="0 of 1 replicas"):
        locks.lock(name, timeout=2).acquire()
    assert is_free(primary, name)
    replica = start(f"replicaof 127.0.0.1 {primary.port}")
    eventually(lambda: primary.client().pipeline(transaction=False).set("k", 1).wait(1, 100).execute()[1])
    # The replica has a sixth of the timeout to acknowledge.
    with pytest.raises(LockLost, match="not renewed"), locks.lock(name, timeout=12) as lock:
        assert not is_free(replica, name)
        replica.kill()
        eventually(lambda: lock.lost)


def test_handing_a_lock_on(anywhere, name):
    with anywhere.lock(name, 600, shared=True) as first:
        text = first.detach()
        assert first.lost and not first.owned()
    with anywhere.resume(f" {text}\n") as second:
        assert (second.name, second.token, second.timeout) == (name, first.token, 600)
        assert second.owned() and anywhere.info(name).mode == "shared"
    with pytest.raises(LockLost):
        anywhere.resume(text)
    assert anywhere.info(name) is None


def test_the_shared_strings(locks):
    for valid in DETACHED["valid"]:
        parsed = Detached.parse(valid["text"])
        assert (parsed.name.decode(), parsed.token, parsed.format()) == (valid["name"], valid["token"], valid["text"])
    for damaged in DETACHED["damaged"]:
        with pytest.raises(ValueError, match="damaged"):
            locks.resume(damaged)
    with pytest.raises(ValueError, match="3 servers"):
        locks.resume(DETACHED["valid"][1]["text"])


def test_with_asyncio(server, locks, name):
    async def main(text):
        async with connect(server) as (_, others), await others.resume(text) as lock:
            assert await lock.extend() and await lock.owned() and await lock.locked()
            assert (await others.info(name)).token == lock.token
            await lock.write(data(name), 1)
            return await lock.detach()

    lock = locks.lock(name, hold_at_least=600)
    lock.acquire()
    locks.resume(asyncio.run(main(lock.detach()))).release()
    assert locks.info(name).ttl > 500


def test_max_hold(anywhere, name):
    told = []
    with pytest.raises(LockLost, match="max_hold"), anywhere.lock(name, 600, on_lost=told.append, max_hold=0.2) as lock:
        eventually(lambda: told and not lock.locked())
    with pytest.raises(LockLost, match="max_hold"), anywhere.lock_all([name], max_hold=0.2, hold_at_least=600):
        eventually(lambda: anywhere.info(name).ttl > 500)


def test_an_odd_name_gets_one_warning(locks, name, mistakes):
    odd = [name + "\r", name + "\r", f" {name}".encode(), "\ufeff" + name]
    for given in [*odd, name + " ü\u00a0x", b"\xff\x00" + name.encode()]:
        with locks.lock(given) as lock:
            assert lock.name == given
    assert [message.isprintable() and name in message for message in mistakes.messages] == [True] * 3


def test_errors_name_their_cause(start):
    with pytest.raises(NoQuorum, match="module is not loaded") as error:
        Lockfence(start(plain=True).client()).lock("a").acquire()
    assert repr(error.value) == f"NoQuorum({str(error.value)!r})"


def test_a_name_that_holds_other_data(locks, client, name):
    client.set(name, "the owner of another library's lock")
    for ask in (locks.lock(name).acquire, locks.lock(name).locked, locks.lock_all([name, name + "2"]).acquire):
        with pytest.raises(NoQuorum, match=r"WRONGTYPE.*choose another name for the lock"):
            ask()


@pytest.mark.parametrize("db", [0, 1])
def test_the_plain_address_of_a_sentinel(start, name, db):
    sentinel = start(f"sentinel monitor main 127.0.0.1 {start().port} 1", sentinel=True)
    with pytest.raises(NoQuorum, match=r"if it is a sentinel.*master_for"):
        Lockfence(sentinel.client(db=db)).lock(name).acquire()
    with Lockfence(Sentinel([("127.0.0.1", sentinel.port)]).master_for("main", db=db)).lock(name) as lock:
        assert lock.owned()


@pytest.mark.parametrize(
    ("theirs", "hint"),
    [
        ("ttl", "use timeout, "),
        ("auto_release_time", "use timeout, "),
        ("wait", "use blocking_timeout, "),
        ("auto_renewal", "use renew, "),
        ("colour", "the options of a lock include shared, "),
    ],
)
def test_a_name_from_another_library_points_to_ours(locks: Lockfence, theirs: str, hint: str) -> None:
    for make, names in ((locks.lock, "a"), (locks.lock_all, ["a"])):
        with pytest.raises(TypeError, match=f"'{theirs}'; {hint}"):
            make(names, **{theirs: 1})
