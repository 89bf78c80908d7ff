"""Runs the page's fence for MySQL and MariaDB, on a new table and on an upgraded one."""

import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

import pymysql
import pytest
from mariadb_server import MariaDb
from mysql_server import MySql
from pymysql import Connection
from pymysql.cursors import Cursor
from servers import Server, eventually
from sql_page import FILES, blocks, idle_timeout, listing, statements

from lockfence import Fenced, Lockfence

SERVERS = {"mariadb": MariaDb, "mysql-8.0": partial(MySql, "8.0"), "mysql-9.6": partial(MySql, "9.6")}
TABLE, FENCE = blocks("MySQL and MariaDB")
_, CLEAN_UP = blocks("Running in production")
TOKENS_A_DAY = 86_400_000_000
# The table in which releases up to 1.6.0 stored their fences, and its migration.
OLD_TABLE = "CREATE TABLE lockfence_fences (name VARBINARY(512) PRIMARY KEY, token BIGINT NOT NULL) ENGINE = InnoDB;"
ALTER = "ALTER TABLE lockfence_fences ADD uses BIGINT NOT NULL DEFAULT 0 INVISIBLE;"
TABLES = {"created-by-example": "", "created-by-sql": TABLE, "upgraded": OLD_TABLE + ALTER}

Database = MariaDb | MySql


class Grant(NamedTuple):
    token: int
    name: str = "lock:a"


def execute(connection: Connection, script: str) -> None:
    for statement in statements(script):
        connection.query(statement)
    connection.commit()


def rows(connection: Connection, query: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return list(cursor)


def balance(connection: Connection) -> int:
    """Also opens a snapshot, unless the connection has one."""
    return rows(connection, "SELECT balance FROM accounts WHERE id = 1")[0][0]


def deposit_once(connection: Connection, fence: Callable[[Cursor, Grant], None], lock: Grant) -> None:
    try:
        fence(connection.cursor(), lock)
        execute(connection, f"UPDATE accounts SET balance = {balance(connection) + 1} WHERE id = 1;")
    finally:
        connection.rollback()


@pytest.fixture(scope="module", params=SERVERS)
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    with closing(SERVERS[request.param]()) as database:
        yield database


@pytest.fixture(params=TABLES)
def page(request: pytest.FixtureRequest, database: Database, server: Server) -> Iterator[Any]:
    """Runs the page's program, resets the balance to 0, and gives the program's names."""
    program = listing(FILES["PyMySQL"]).replace("7379", str(server.port))
    _, accounts = blocks("Create the table")
    names = {}
    with database.connect() as connection:
        execute(connection, "DROP TABLE IF EXISTS accounts, lockfence_fences;" + accounts + TABLES[request.param])
        assert "/run/mysqld/mysqld.sock" in program
        exec(program.replace("/run/mysqld/mysqld.sock", database.socket), names)
        assert balance(connection) == 130
        execute(connection, "UPDATE accounts SET balance = 0;")
    with closing(names["locks"]):
        yield SimpleNamespace(**names)


@pytest.fixture
def alice(database: Database) -> Iterator[Connection]:
    with database.connect() as connection:
        yield connection


@pytest.fixture
def bob(database: Database) -> Iterator[Connection]:
    with database.connect() as connection:
        yield connection


def test_the_plain_statements_are_those_of_the_program() -> None:
    in_program = re.findall(r'execute\("(.*lockfence.*?)"', listing(FILES["PyMySQL"]))
    assert in_program == statements(re.sub(":name|:token", "%s", FENCE))


def test_the_fence_needs_a_transaction(page: Any, alice: Connection, bob: Connection) -> None:
    alice.autocommit(True)
    with pytest.raises(pymysql.OperationalError, match="SAVEPOINT lockfence_needs_a_transaction does not exist"):
        page.deposit(alice, 1, 100)
    alice.begin()
    page.deposit(alice, 1, 1)
    assert balance(bob) == 1


def test_the_fence_keeps_the_programs_savepoints(page: Any, alice: Connection) -> None:
    alice.query("SAVEPOINT own")
    page.fence_mysql(alice.cursor(), Grant(1))
    page.fence_mysql(alice.cursor(), Grant(1, "lock:b"))
    alice.query("RELEASE SAVEPOINT own")


def test_workers_that_read_before_the_lock_lose_no_deposit(page: Any, alice: Connection, bob: Connection) -> None:
    def work(connection: Connection) -> None:
        for _ in range(25):
            balance(connection)
            page.deposit(connection, 1, 1)

    with ThreadPoolExecutor() as pool:
        list(pool.map(work, [alice, bob]))
    assert balance(alice) == 50


@pytest.mark.parametrize("tokens_before", [[], [1], [2]], ids=["missing-row", "lower-token", "same-token"])
def test_an_old_snapshot_is_refused(page: Any, alice: Connection, bob: Connection, tokens_before: list[int]) -> None:
    bob.query("/*M! SET innodb_snapshot_isolation = OFF */")  # only MariaDB runs this
    for token in tokens_before:
        deposit_once(alice, page.fence_mysql, Grant(token))
    before = balance(bob)
    deposit_once(alice, page.fence_mysql, Grant(2))
    with pytest.raises(page.OldSnapshot):
        deposit_once(bob, page.fence_mysql, Grant(3))
    deposit_once(bob, page.fence_mysql, Grant(3))
    assert balance(alice) == before + 2


@pytest.mark.parametrize("isolation", ["ON", "OFF"])
def test_the_program_retries(page: Any, alice: Connection, bob: Connection, isolation: str) -> None:
    bob.query(f"/*M! SET innodb_snapshot_isolation = {isolation} */")
    execute(alice, "UPDATE accounts SET expiry = '2000-01-01';")
    balance(bob)
    execute(alice, "UPDATE accounts SET expiry = NULL;")
    page.deposit(alice, 1, 100)
    page.deposit(bob, 1, 1)
    assert rows(alice, "SELECT balance, expiry FROM accounts") == [(101, None)]


def test_a_harmless_lookup_needs_no_retry(page: Any, alice: Connection, bob: Connection) -> None:
    bob.query("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
    assert balance(alice) == balance(bob) == 0
    deposit_once(alice, page.fence_mysql, Grant(1))
    deposit_once(bob, page.fence_mysql, Grant(2))
    assert balance(alice) == 2


def test_a_stale_holder_is_rejected_and_rolls_back(page: Any, alice: Connection, bob: Connection) -> None:
    later = Grant(2**62, "lock:account:1")
    deposit_once(bob, page.fence_mysql, later)
    with pytest.raises(Fenced):
        page.deposit(alice, 1, 100)
    deposit_once(bob, page.fence_mysql, later)
    assert balance(bob) == 2


def test_a_fence_blocks_only_its_own_name(page: Any, alice: Connection, bob: Connection) -> None:
    bob.query("SET innodb_lock_wait_timeout = 1")
    page.fence_mysql(alice.cursor(), Grant(2, "lock:a"))
    page.fence_mysql(bob.cursor(), Grant(1, "lock:A"))
    with pytest.raises(pymysql.OperationalError, match="Lock wait"):
        page.fence_mysql(bob.cursor(), Grant(3, "lock:a"))


@pytest.mark.parametrize("page", ["created-by-sql"], indirect=True)
def test_the_idle_timeout_ends_a_frozen_holders_transaction(
    page: Any, database: Database, locks: Lockfence, bob: Connection
) -> None:
    setting = idle_timeout("MariaDB" if isinstance(database, MariaDb) else "MySQL")
    with locks.lock("lock:account:1") as lock:
        bob.query(f"SET GLOBAL {setting} = 5")  # applies to new connections
        frozen = database.connect()
        bob.query(f"SET GLOBAL {setting} = DEFAULT")
        page.fence_mysql(frozen.cursor(), lock)
        frozen.query("UPDATE accounts SET balance = 100")
    with frozen:
        page.deposit(bob, 1, 1)
        with pytest.raises(pymysql.OperationalError):
            frozen.commit()
    assert balance(bob) == 1


@pytest.mark.parametrize("autocommit", [False, True])
def test_the_clean_up_deletes_only_old_fences(page: Any, alice: Connection, bob: Connection, autocommit: bool) -> None:
    [[token]] = rows(alice, "SELECT token FROM lockfence_fences")
    for days in (29, 31):
        deposit_once(alice, page.fence_mysql, Grant(token - days * TOKENS_A_DAY, f"{days} days"))
    bob.autocommit(autocommit)
    for statement in statements(CLEAN_UP):
        bob.query(statement)
    assert rows(alice, "SELECT name FROM lockfence_fences ORDER BY name") == [(b"29 days",), (b"lock:account:1",)]


def deposit_during_clean_up(page: Any, database: Database, script: str) -> None:
    """The clean-up has scanned the account's fence, and waits for the holder of another lock."""
    with database.connect() as cleaner, ThreadPoolExecutor(1) as background:
        with database.connect() as holder, database.connect() as worker:
            page.fence_mysql(holder.cursor(), Grant(2**62, "lock:z"))
            clean_up = background.submit(execute, cleaner, script)
            eventually(lambda: "LOCK WAIT" in rows(holder, "SHOW ENGINE INNODB STATUS")[0][-1])
            worker.query("SET innodb_lock_wait_timeout = 1")
            page.deposit(worker, 1, 1)
        clean_up.result()


@pytest.mark.parametrize("page", ["created-by-sql"], indirect=True)
def test_the_clean_up_blocks_no_other_lock(page: Any, database: Database, alice: Connection) -> None:
    deposit_during_clean_up(page, database, CLEAN_UP)
    assert balance(alice) == 1


@pytest.mark.parametrize("page", ["created-by-sql"], indirect=True)
def test_control_at_the_default_level_blocks_other_locks(page: Any, database: Database) -> None:
    with pytest.raises(pymysql.OperationalError, match="Lock wait"):
        deposit_during_clean_up(page, database, CLEAN_UP.replace("READ COMMITTED", "REPEATABLE READ"))


@pytest.mark.parametrize("page", ["upgraded"], indirect=True)
def test_a_stored_fence_survives_the_migration(page: Any, alice: Connection) -> None:
    stored = "INSERT INTO lockfence_fences VALUES ('lock:a', 7);"
    execute(alice, "DROP TABLE lockfence_fences;" + OLD_TABLE + stored + ALTER)
    with pytest.raises(Fenced):
        deposit_once(alice, page.fence_mysql, Grant(6))
    deposit_once(alice, page.fence_mysql, Grant(7))
    assert balance(alice) == 1
