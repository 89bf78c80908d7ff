"""Fences in PostgreSQL."""

import itertools

import psycopg
import pytest
from scenario import on, raises
from topologies import Single
from worker import NODE, PYTHON, WITH_SQL


@pytest.fixture
def admin(postgres):
    with psycopg.connect(postgres, autocommit=True) as connection:
        connection.execute("CREATE TABLE accounts AS SELECT 'a' AS name, 0 AS balance")
        yield connection


@pytest.fixture
def users(topology, libraries, launch):
    """New workers: each keeps its connection to the database."""
    return [launch(library, topology) for library in libraries]


@on(Single, only=WITH_SQL)
def test_all_languages_fence_each_other_in_sql(topology, users, name, postgres, admin):
    """Fences in SQL share one table, and need a transaction."""
    for user in users:
        user.create_table(url=postgres)
    for balance, (earlier, later) in enumerate(itertools.permutations(users, 2), 1):
        earlier.acquire(name=name)
        topology.take_away(name)
        later.acquire(name=name)
        later.begin(url=postgres, fenced=True)
        later.commit(balances=[["a", balance]])
        with raises("^(Fenced|LockLost)"):
            earlier.begin(url=postgres, fenced=True)
        later.release()
    assert admin.execute("SELECT name FROM lockfence_fences").fetchall() == [(name,)]


@on(Single, only=WITH_SQL)
def test_create_table_uses_the_table_that_it_sees(topology, workers, postgres, admin):
    """Fences in SQL share one table, and need a transaction."""
    users = list(workers.values())
    users[0].create_table(url=postgres)
    admin.execute("CREATE ROLE job LOGIN; CREATE SCHEMA AUTHORIZATION job; CREATE ROLE web LOGIN")
    admin.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    for user, role in itertools.product(users, ["job", "web"]):
        user.create_table(url=postgres.replace("postgres@", f"{role}@"))
        schemas = admin.execute("SELECT schemaname FROM pg_tables WHERE tablename = 'lockfence_fences'").fetchall()
        assert schemas == [("public",)], user


@on(Single, only=(*PYTHON, *NODE))
def test_a_fence_outside_of_a_transaction_is_refused(topology, users, name, postgres):
    """Fences in SQL share one table, and need a transaction."""
    for user in users:
        user.create_table(url=postgres)
        user.acquire(name=name)
        with raises("^(?!Fenced).*transaction"):
            user.begin(url=postgres, fenced=True, autocommit=True)
        user.release()
