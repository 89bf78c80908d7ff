"""Runs docs/recipes.md with only the servers' addresses put in. Then tries what the page says about faults.

Also runs the parts of docs/sql.md that need no ORM. tests/sql runs its other examples.
"""

import io
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, redirect_stdout
from threading import Barrier
from types import FunctionType, SimpleNamespace

import psycopg
import pymysql
import pytest
from mariadb_server import MariaDb
from pages import blocks, replaced
from postgres import Postgres
from redis import ResponseError
from releases import listed_permissions
from safe_setup import PASSWORDS, safe_setup
from servers import Server, eventually
from topologies import PATIENCE
from worker import ROOT, TARGET

from lockfence import Fenced, LockHeld, LockLost, NoQuorum

PAGE = "docs/recipes.md"
SQL_PAGE = "docs/sql.md"
TOKENS_A_MINUTE = 60_000_000

pytestmark = pytest.mark.xdist_group("recipes")


def shown(block):
    return re.findall("^# => (.*)", block, re.MULTILINE)


def printed_by(code, names):
    with redirect_stdout(io.StringIO()) as printed:
        exec(code, names)
    return printed.getvalue().splitlines()


@pytest.fixture(scope="module")
def servers():
    with ExitStack() as stack:
        redis = {port: stack.enter_context(closing(Server(plain=port == 6379))) for port in (6379, *range(7379, 7383))}
        postgres, mariadb = stack.enter_context(closing(Postgres())), stack.enter_context(closing(MariaDb()))
        addresses = {str(port): str(server.port) for port, server in redis.items()}
        addresses |= {"/run/mysqld/mysqld.sock": str(mariadb.socket)}

        def addressed(block):
            return re.sub("|".join(addresses), lambda address: addresses[address[0]], block)

        yield SimpleNamespace(redis=redis, postgres=postgres, mariadb=mariadb, addressed=addressed)


@pytest.fixture(scope="module")
def page(servers):
    """The page's names. Each recipe sees only those of the first block, and must print what it shows."""
    start, *recipes = blocks(PAGE, "python")
    common, names = {}, {}
    exec(servers.addressed(start), common)
    for recipe in recipes:
        own = dict(common)
        assert printed_by(servers.addressed(recipe), own) == shown(recipe), recipe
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


def test_a_second_host_skips_the_job(page):
    [recipe] = [block for block in blocks(PAGE, "python") if "def nightly" in block]
    [line] = printed_by(replaced(recipe, "blocking_timeout=60", "blocking_timeout=1"), dict(vars(page)))
    assert line.startswith("skipped:")


def test_the_shell_command_runs_once(page, servers):
    [block] = blocks(PAGE, "sh")
    env = {"PATH": f"{TARGET}/debug:{os.defpath}"}
    lines = [block, replaced(block, "--wait 1m", "--wait 100ms")]  # test_examples.py waits for the whole minute
    printed = [subprocess.check_output(servers.addressed(line), shell=True, env=env, text=True) for line in lines]
    assert [text.splitlines() for text in printed] == [shown(block), []]


def test_a_period_counts_even_if_the_work_fails_and_then_ends(page, capsys):
    [recipe] = [block for block in blocks(PAGE, "python") if "def remind" in block]
    failing = dict(vars(page))
    exec(replaced(recipe.partition("\n\n")[0], r'print\("reminding", user\)', "1 / 0"), failing)
    with pytest.raises(ZeroDivisionError):
        failing["remind"]("bob")
    page.remind("bob")
    assert capsys.readouterr().out == "too soon for bob\n"

    page.remind("eve", period=2)
    eventually(lambda: page.locks.info("lock:remind:eve") is None)
    page.remind("eve")
    assert capsys.readouterr().out == 2 * "reminding eve\n"


def test_many_waiters_share_one_computation_after_a_failed_one(page):
    callers, attempts = 20, []
    missed = Barrier(callers)

    def get(key):
        value = page.client.get(key)
        missed.wait(PATIENCE)
        return value

    def compute():
        attempts.append(None)
        if len(attempts) == 1:
            raise ValueError("the first attempt fails")
        return f"attempt {len(attempts)}"

    cached = FunctionType(page.cached.__code__, {"client": SimpleNamespace(get=get), "locks": page.locks})
    with ThreadPoolExecutor(callers) as threads:
        calls = [threads.submit(cached, "{herd}", compute) for _ in range(callers)]
    assert [call.result() for call in calls if not call.exception()] == ["attempt 2"] * (callers - 1)
    assert page.client.ttl("{herd}") > 0


def test_a_stalled_computation_cannot_overwrite_a_newer_entry(page):
    def stall():
        page.client.execute_command("LOCK.BREAK", "lock:{stalled}")
        page.cached("{stalled}", lambda: "newer")
        return "older"

    with pytest.raises(Fenced):
        page.cached("{stalled}", stall)
    assert page.client.get("{stalled}") == "newer"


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


def test_a_task_has_a_long_lease_only_in_its_queue_and_is_redelivered_after_a_crash(page, capsys):
    detached = page.enqueue_export()
    assert page.locks.info("lock:export").ttl > 300
    crashed = page.locks.resume(detached, renew=False)
    assert page.locks.info("lock:export").ttl <= 30
    with ThreadPoolExecutor(1) as threads:
        redelivered = threads.submit(page.export, detached, 8)
        eventually(lambda: page.locks.info("lock:export").waiters == 1)
        page.client.execute_command("LOCK.BREAK", "lock:export")  # in place of its expiry
        redelivered.result()
    assert capsys.readouterr().out == "exporting 8\n"
    with pytest.raises(Fenced):
        crashed.write("export:8", "late")


def test_the_quorum_works_without_one_server(page, servers):
    servers.redis[7380].process.kill()
    page.restock()
    assert page.client.get("stock") == "10"


def test_the_fence_in_a_managed_redis_expires(page):
    assert page.managed.ttl("fence:lock:order:7") > 0


def sql_block(language, words):
    [block] = [block for block in blocks(SQL_PAGE, language) if words in block]
    return block


@pytest.fixture
def fence_mysql(servers):
    with servers.mariadb.connect() as connection:
        for statement in sql_block("sql", "CREATE TABLE accounts").splitlines():
            connection.query(statement)
        connection.commit()
    names = {}
    exec(servers.addressed((ROOT / "docs/sql/with_pymysql.py").read_text()), names)
    names["locks"].close()
    return names["fence_mysql"]


@pytest.fixture(scope="module")
def postgres(page, servers):
    """With the page's table, and the library's fence for lock:ann."""
    with servers.postgres.connect() as connection, page.locks.lock("lock:ann") as lock, connection.transaction():
        connection.execute(sql_block("sql", "name TEXT PRIMARY KEY"))
        lock.fence_sql(connection)
    return servers.postgres


def test_the_fence_in_mysql_orders_holders_and_rejects_the_old_one(page, servers, fence_mysql):
    old, new, other = [page.locks.lock(name, 30, renew=False) for name in ("lock:a", "lock:a", "lock:A")]
    assert old.acquire() and page.client.execute_command("LOCK.BREAK", "lock:a") and new.acquire() and other.acquire()
    with servers.mariadb.connect() as first, servers.mariadb.connect() as second:
        fence_mysql(first.cursor(), old)
        second.cursor().execute("SET innodb_lock_wait_timeout = 1")
        with pytest.raises(pymysql.OperationalError, match="Lock wait"):
            fence_mysql(second.cursor(), new)
        first.commit()
        for lock in (other, new, new):
            fence_mysql(second.cursor(), lock)
            second.commit()
        with pytest.raises(Fenced):
            fence_mysql(first.cursor(), old)


def test_the_statements_for_a_plain_driver_share_the_fence_of_the_library(postgres):
    advance = sql_block("sql", "ON CONFLICT")
    with postgres.connect(autocommit=True, cursor_factory=psycopg.RawCursor) as connection:
        [token] = connection.execute("SELECT token FROM lockfence_fences WHERE name = 'lock:ann'").fetchone()
        rows = [connection.execute(advance, ["lock:ann", token + step]).fetchall() for step in (-1, 0, 1, 0)]
    assert rows == [[], [(token,)], [(token + 1,)], []]


def fences(connection):
    return dict(connection.execute("SELECT name, token FROM lockfence_fences"))


def test_only_old_fences_are_deleted(postgres):
    delete = sql_block("sql", "extract(epoch")
    with postgres.connect(autocommit=True) as connection:
        for days in (29, 31):
            token = fences(connection)["lock:ann"] - days * 24 * 60 * TOKENS_A_MINUTE
            connection.execute("INSERT INTO lockfence_fences VALUES (%s, %s)", [f"{days} days old", token])
        before = fences(connection)
        connection.execute(delete)
        assert before.keys() - fences(connection).keys() == {"31 days old"}


def test_a_fence_that_is_too_high_is_lowered_to_the_tokens_of_the_next_minute(page, postgres):
    [repair] = blocks("docs/recovery.md", "sql")
    with postgres.connect(autocommit=True) as connection, page.locks.lock("lock:typo") as earlier:
        sound = fences(connection)
        connection.execute("INSERT INTO lockfence_fences VALUES ('lock:typo', %s)", [earlier.token * 10])
        connection.execute(repair)
        repaired = fences(connection)
        seconds, microseconds = page.client.time()
        assert repaired.pop("lock:typo") <= seconds * 1_000_000 + microseconds + TOKENS_A_MINUTE
        assert repaired == sound
        with pytest.raises(Fenced), connection.transaction():
            earlier.fence_sql(connection)


def test_the_service_keeps_the_text_of_the_later_holder(page):
    assert page.texts == {"/report": b"second"}


def test_a_late_holder_cannot_publish_its_file(page):
    with pytest.raises(Fenced):
        page.publish(page.old, "late")
    assert (page.bucket / page.client.get("report:file")).read_text() == "this week"


def test_the_recipes_on_the_safe_setup_and_their_errors_in_a_pause():
    start, *recipes = blocks(PAGE, "python")
    with safe_setup() as hosts, hosts.primary.login() as admin:
        rights = ["~*", *listed_permissions("transactions"), "+decrby", "+incrby", "+mset", "+mget"]
        admin.execute_command("ACL SETUSER", "worker", *rights)
        admin.config_set("lockfence.replica-wait-ms", 60_000)  # the replica's return ends the pause
        names = {}
        login = f"port={hosts.primary.port}, username='worker', password='{PASSWORDS['worker']}'"
        exec(replaced(start, "port=7379", login), names)
        for recipe in recipes:
            if not re.search("port=|connect", recipe):  # the others need further servers
                assert printed_by(recipe, names) == shown(recipe), recipe

        with closing(names["locks"]) as locks, locks.lock("lock:a") as lock:
            with locks.lock("lock:b") as handed:
                detached = handed.detach()
            admin.execute_command("LOCK.BREAK", "lock:nightly")
            killed = []
            names["print"] = lambda _: killed.append(hosts.kill_a_replica())  # so the job ends in the pause
            names["nightly"]()
            [replica] = killed
            with pytest.raises(NoQuorum):
                locks.lock("lock:c", blocking=False).acquire()
            with pytest.raises((NoQuorum, LockHeld)), locks.lock("lock:c", blocking_timeout=0.2):
                pass
            with pytest.raises(NoQuorum), locks.resume(detached):
                pass
            with pytest.raises(ResponseError, match="NOREPLICAS"):
                lock.call("INCRBY", "a", 1)
            with pytest.raises(ResponseError, match="NOREPLICAS"), lock.transaction() as tx:
                tx.call("INCRBY", "a", 1)

            replica.restart()
            with locks.lock("lock:c"), locks.resume(detached):
                assert lock.call("INCRBY", "a", 1) == 1


def test_only_a_new_token_settles_whether_a_delayed_write_runs(page):
    with page.locks.lock("lock:delayed") as lock:
        delayed = ["FENCE.CALL", lock.name, lock.token, "INCR", "delayed"]
        assert lock.call("GET", "delayed") is None
        assert page.client.execute_command(*delayed) == 1
    with page.locks.lock("lock:delayed") as lock:
        assert lock.call("GET", "delayed") == "1"
        with pytest.raises(ResponseError, match="FENCED"):
            page.client.execute_command(*delayed)
    assert page.client.get("delayed") == "1"
