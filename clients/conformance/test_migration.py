"""Fenced commands while their slot migrates key by key."""

import pytest
from migration import TwoShards
from scenario import HOUR, raises
from servers import eventually
from worker import LIBRARIES, PYTHON

pytestmark = pytest.mark.xdist_group("migration")

REDIS_PY_REDIRECTIONS = 16


@pytest.fixture(scope="module")
def shards():
    """Redis 8.8 routes `FENCE.CALL` by its lock alone, so `ASK` and `TRYAGAIN` alternate in a half-moved slot."""
    with TwoShards("redis-8.8") as topology:
        yield topology


def refusals(shards):
    errors = [shards.clients[server].info("errorstats") for server in shards.entries]
    return sum(each.get(f"errorstat_{code}", {}).get("count", 0) for each in errors for code in ("ASK", "TRYAGAIN"))


@pytest.mark.parametrize("library", PYTHON)
def test_python_waits_for_a_half_moved_slot(shards, launch, library):
    """While its slot migrates, a command or transaction runs once, or fails without a change."""
    me, lock = launch(library, shards), next(shards.tags)
    me.acquire(name=lock, ttl=HOUR)
    assert me.call(words=["INCR", lock + "count"]) == 1
    with shards.migrating(lock) as migration:
        migration.move(lock)
        before = refusals(shards)
        me.send("call", words=["INCR", lock + "count"])
        eventually(lambda: me.has_result() or refusals(shards) > before + 2 * REDIS_PY_REDIRECTIONS)
    assert me.result() == 2
    assert shards.clients[shards.target].get(lock + "count") == "2"


def test_the_others_can_repeat_what_a_migration_has_refused(shards, launch):
    """While its slot migrates, a command or transaction runs once, or fails without a change."""
    tag = next(shards.tags)
    workers = {tag + library: launch(library, shards) for library in LIBRARIES if library not in PYTHON}

    def rotation(lock):
        return [["LPOP", lock + "jobs"], ["RPUSH", lock + "jobs", "next"]]

    def assert_refused():
        for me in workers.values():
            with raises("^(?!Fenced|LockLost|PartlyApplied|.*may or may not).*(TRYAGAIN|ASK|MOVED)"):
                me.result()

    for lock, me in workers.items():
        me.acquire(name=lock, ttl=HOUR)
        me.call(words=["RPUSH", lock + "jobs", "first"])
    with shards.migrating(tag) as migration:
        for lock, me in workers.items():
            me.send("transaction", commands=rotation(lock))
        assert_refused()
        migration.move(*workers)
        for lock, me in workers.items():
            me.send("call", words=["LPOP", lock + "jobs"])
        assert_refused()
    for lock, me in workers.items():
        assert me.transaction(commands=rotation(lock)) == ["first", 1]
