"""Runs the code in docs/recipes.md."""

import os
import re
import subprocess
from contextlib import closing
from types import SimpleNamespace

import psycopg
import pymysql
import pytest
from mariadb_server import MariaDb
from worker import ROOT, TARGET

from lockfence import Fenced, LockHeld, LockLost

PAGE = (ROOT / "docs/recipes.md").read_text()


def blocks(language):
    return re.findall(f"```{language}\n(.*?)```", PAGE, re.DOTALL)


@pytest.fixture
def recipe(with_module):
    """Runs the page's first block and the one that defines a function. Returns their names."""
    names = {}
    start, *recipes = blocks("python")
    exec(start.replace("7379", str(with_module.port)), names)

    def load(function, url="", **given):
        [code] = [code for code in recipes if f"def {function}(" in code]
        names.update(given)
        exec(code.replace("postgresql://localhost/bank", url), names)
        return SimpleNamespace(**names)

    yield load
    names["locks"].close()


def test_transfer(recipe):
    page = recipe("transfer")
    page.client.mset({"a": 100, "b": 100})
    page.transfer("a", "b", 30)
    with pytest.raises(ValueError, match="not enough"):
        page.transfer("a", "b", 71)
    assert page.client.mget("a", "b") == [b"70", b"130"]


def test_sql(recipe, postgres):
    page = recipe("add_interest", url=postgres)
    with page.connection, psycopg.connect(postgres, autocommit=True) as other:
        other.execute("CREATE TABLE accounts AS SELECT 'a' AS name, 100 AS balance")
        page.add_interest("a")
        assert other.execute("SELECT balance FROM accounts").fetchall() == [(102,)]


def test_mysql(recipe):
    page, [table] = recipe("fence_mysql"), blocks("sql")
    old, new, other = [page.locks.lock(name, renew=False) for name in ("lock:a", "lock:a", "lock:A")]
    assert old.acquire() and page.client.execute_command("LOCK.BREAK", "lock:a") and new.acquire() and other.acquire()
    with closing(MariaDb()) as server, server.connect() as first, server.connect() as second:
        first.cursor().execute(table)
        page.fence_mysql(first.cursor(), old)
        second.cursor().execute("SET innodb_lock_wait_timeout = 1")
        with pytest.raises(pymysql.OperationalError, match="Lock wait"):
            page.fence_mysql(second.cursor(), new)
        first.commit()
        for lock in (other, new, new):
            page.fence_mysql(second.cursor(), lock)
            second.commit()
        with pytest.raises(Fenced):
            page.fence_mysql(first.cursor(), old)


def test_managed_redis(recipe, plain):
    managed = plain.client()
    managed.set("order", "paid")
    recipe("ship", managed=managed).ship("order")
    assert managed.get("order") == b"shipped"
    assert managed.ttl("fence:lock:order") > 0


def test_once_across_hosts(recipe):
    page = recipe("nightly")
    for _ in range(3):
        page.nightly(lambda: page.client.incr("runs"))
    assert page.client.get("runs") == b"1"


def test_cron(with_module, tmp_path):
    [line] = blocks("sh")
    job = tmp_path / "nightly.sh"
    job.write_text("#!/bin/sh\necho ran\n")
    job.chmod(0o755)
    env = {"PATH": f"{TARGET}/debug:{os.defpath}", "LOCKFENCE_NODES": f"redis://127.0.0.1:{with_module.port}"}
    printed = [subprocess.check_output(line, shell=True, cwd=tmp_path, env=env) for _ in range(3)]
    assert printed == [b"ran\n", b"", b""]


def test_several_holders(recipe):
    page = recipe("convert")
    assert page.convert(lambda: page.convert(lambda: page.locks.info("lock:converters").holders)) == 2


def test_hand_over(recipe):
    page, queue = recipe("task"), []
    page.request(queue.append)
    with pytest.raises(LockHeld):
        page.request(queue.append)
    page.task(*queue)
    assert page.client.get("export") == b"done"
    with pytest.raises(LockLost):
        page.task(*queue)


def test_leader(recipe):
    page = recipe("campaign")

    def step(term):
        term.write("leader", page.leader())
        page.client.execute_command("LOCK.BREAK", "lock:leader")
        term.write("leader", "deposed")

    page.campaign(step)
    assert page.client.get("leader") == b"worker-1"
    assert page.leader() is None
