"""Runs docs/recipes.md with only the servers' addresses put in. Then tries what the page says about faults."""

import io
import os
import re
import subprocess
from contextlib import ExitStack, closing, redirect_stdout
from types import SimpleNamespace

import psycopg
import pymysql
import pytest
from mariadb_server import MariaDb
from postgres import Postgres
from servers import Server
from worker import ROOT, TARGET

from lockfence import Fenced, LockLost

PAGE = (ROOT / "docs/recipes.md").read_text()

pytestmark = pytest.mark.xdist_group("recipes")


def blocks(language):
    return re.findall(f"```{language}\n(.*?)```", PAGE, re.DOTALL)


def shown(block):
    return re.findall("^# => (.*)", block, re.MULTILINE)


@pytest.fixture(scope="module")
def servers():
    with ExitStack() as stack:
        redis = {port: stack.enter_context(closing(Server(plain=port == 6379))) for port in (6379, *range(7379, 7383))}
        postgres, mariadb = stack.enter_context(closing(Postgres())), stack.enter_context(closing(MariaDb()))
        addresses = {str(port): str(server.port) for port, server in redis.items()}
        addresses |= {"postgresql://localhost/bank": postgres.dsn, "/run/mysqld/mysqld.sock": str(mariadb.socket)}

        def addressed(block):
            return re.sub("|".join(addresses), lambda address: addresses[address[0]], block)

        yield SimpleNamespace(redis=redis, postgres=postgres, mariadb=mariadb, addressed=addressed)


@pytest.fixture(scope="module")
def page(servers):
    """The page's names. Each recipe sees only those of the first block, and must print what it shows."""
    start, *recipes = blocks("python")
    common, names = {}, {}
    exec(servers.addressed(start), common)
    for recipe in recipes:
        own = dict(common)
        with redirect_stdout(io.StringIO()) as printed:
            exec(servers.addressed(recipe), own)
        assert printed.getvalue().splitlines() == shown(recipe), recipe
        names |= own
    yield SimpleNamespace(**names)
    names["service"].shutdown()
    names["quorum"].close()
    names["locks"].close()


def test_a_transfer_needs_enough_money(page):
    for source in ("{bank}:ann", "{bank}:new"):
        with pytest.raises(ValueError, match="not enough"):
            page.transfer(source, "{bank}:bob", 71)
    assert page.client.mget("{bank}:ann", "{bank}:bob") == ["70", "130"]


def test_the_shell_command_runs_once(page, servers):
    [block] = blocks("sh")
    env = {"PATH": f"{TARGET}/debug:{os.defpath}"}
    printed = [subprocess.check_output(servers.addressed(block), shell=True, env=env, text=True) for _ in range(2)]
    assert [text.splitlines() for text in printed] == [shown(block), []]


def test_a_deposed_leader_cannot_write(page, capsys):
    def jobs():
        yield "leading"
        page.client.execute_command("LOCK.BREAK", "lock:leader")
        yield "deposed"

    page.lead(jobs())
    assert page.client.get("leader:job") == "leading"
    assert capsys.readouterr().out.endswith("stepped down\n")


def test_a_finished_task_cannot_be_resumed(page):
    with pytest.raises(LockLost), page.locks.resume(page.detached):
        pass


def test_the_quorum_works_without_one_server(page, servers):
    servers.redis[7380].process.kill()
    page.restock()
    assert page.client.get("stock") == "10"


def test_the_fence_in_a_managed_redis_expires(page):
    assert page.managed.ttl("fence:lock:order:7") > 0


def test_the_fence_in_mysql_orders_holders_and_rejects_the_old_one(page, servers):
    old, new, other = [page.locks.lock(name, renew=False) for name in ("lock:a", "lock:a", "lock:A")]
    assert old.acquire() and page.client.execute_command("LOCK.BREAK", "lock:a") and new.acquire() and other.acquire()
    with servers.mariadb.connect() as first, servers.mariadb.connect() as second:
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


def test_the_statements_for_a_plain_driver_share_the_fence_of_the_library(page, servers):
    (statements,) = [block for block in blocks("sql") if "ON CONFLICT" in block]
    create, advance = statements.split("\n\n")
    with servers.postgres.connect(autocommit=True, cursor_factory=psycopg.RawCursor) as connection:
        connection.execute(create)
        [token] = connection.execute("SELECT token FROM lockfence_fences WHERE name = 'lock:ann'").fetchone()
        rows = [connection.execute(advance, ["lock:ann", token + step]).fetchall() for step in (-1, 0, 1, 0)]
    assert rows == [[], [(token,)], [(token + 1,)], []]


def test_the_service_keeps_the_text_of_the_later_holder(page):
    assert page.texts == {"/report": b"second"}


def test_a_late_holder_cannot_publish_its_file(page):
    with pytest.raises(Fenced):
        page.publish(page.old, "late")
    assert (page.bucket / page.client.get("report:file")).read_text() == "this week"
