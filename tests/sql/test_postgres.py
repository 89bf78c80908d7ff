"""Runs each PostgreSQL example in docs/sql, changing only the lock server's port. A control omits a precaution."""

from collections.abc import Iterator
from contextlib import closing
from datetime import date

import pytest
from builds import Build, Command
from postgres_bank import Bank, Worker
from servers import ROOT, eventually
from sql_examples import EXAMPLES, RETRY, REUSED_STRUCT, Example, named
from sql_page import FILES, idle_timeout

from lockfence import Lockfence


@pytest.fixture(scope="module", params=EXAMPLES, ids=str)
def example(request: pytest.FixtureRequest) -> Example:
    return request.param


@pytest.fixture(scope="module")
def command(build: Build, example: Example) -> Command:
    return build(example)


@pytest.fixture(scope="module")
def alice(bank: Bank, command: Command) -> Iterator[Worker]:
    with closing(bank.start(command, "alice")) as worker:
        yield worker


@pytest.fixture(scope="module")
def bob(bank: Bank, command: Command) -> Iterator[Worker]:
    with closing(bank.start(command, "bob")) as worker:
        yield worker


def test_two_workers_lose_no_deposit(bank: Bank, alice: Worker, bob: Worker) -> None:
    account = bank.open_account()
    replies = [worker.deposit(account) for worker in [alice, bob] * 25]
    assert {reply.result() for reply in replies} == {"ok"}
    assert bank.balance(account) == 50


def test_a_stale_holder_is_rejected_and_can_start_again(bank: Bank, alice: Worker, bob: Worker) -> None:
    account = bank.open_account()
    with bank.stalled_deposit(alice, account, "before_fence") as stale:
        bank.break_lock(account)
        assert bob.deposit(account).result() == "ok"
    assert "is stale" in stale.result()
    assert bank.balance(account) == 1
    assert [worker.deposit(account).result() for worker in (bob, alice)] == ["ok", "ok"]
    assert bank.balance(account) == 3


def balance_after_takeover(bank: Bank, alice: Worker, bob: Worker) -> int:
    """Both deposit 1. Alice loses her lock to Bob between her read and her write."""
    account = bank.open_account()
    with bank.stalled_deposit(alice, account, "before_write"):
        bank.break_lock(account)
        later = bob.deposit(account)
        eventually(lambda: later.done() or bank.blocked_sessions("bob"))
    assert later.result() == "ok"
    return bank.balance(account)


def test_the_next_holder_waits_for_a_fenced_transaction(bank: Bank, alice: Worker, bob: Worker) -> None:
    assert balance_after_takeover(bank, alice, bob) == 2


def test_control_without_the_fence_loses_a_deposit(bank: Bank, build: Build, example: Example, bob: Worker) -> None:
    with closing(bank.start(build(example, example.no_fence), "alice")) as alice:
        assert balance_after_takeover(bank, alice, bob) == 1


def row_after_wait(bank: Bank, locks: Lockfence, worker: Worker) -> tuple[int, date | None]:
    """The worker deposits 1. While it waits for the lock, the holder deposits 100 and clears the expiry."""
    account = bank.open_account()
    bank.execute("UPDATE accounts SET expiry = '2000-01-01' WHERE id = %s", [account])
    with locks.lock(f"lock:account:{account}") as lock:
        reply = worker.deposit(account)
        eventually(lambda: locks.info(lock.name).waiters)
        bank.execute("UPDATE accounts SET balance = 100, expiry = NULL WHERE id = %s", [account])
    assert reply.result() == "ok"
    return bank.execute("SELECT balance, expiry FROM accounts WHERE id = %s", [account]).fetchone()


def test_an_object_loaded_before_the_lock_does_no_harm(bank: Bank, locks: Lockfence, alice: Worker) -> None:
    assert row_after_wait(bank, locks, alice) == (101, None)


def test_sqlalchemy_refreshes_a_model_with_an_outer_join(bank: Bank, locks: Lockfence, build: Build) -> None:
    join = 'primaryjoin="foreign(Account.balance) == remote(Account.id)", lazy="joined", join_depth=1, viewonly=True'
    edits = {
        "mapped_column$": "mapped_column, relationship",
        "^(?=    expiry)": f'    other = relationship("Account", {join})\n',
    }
    with closing(bank.start(build(named("SQLAlchemy"), edits), "alice")) as alice:
        assert row_after_wait(bank, locks, alice) == (101, None)


def test_the_retry_example_keeps_the_previous_holders_changes(bank: Bank, locks: Lockfence, build: Build) -> None:
    with closing(bank.start(build(RETRY), "alice")) as alice:
        assert row_after_wait(bank, locks, alice) == (101, None)


@pytest.mark.parametrize("orm", [example for example in EXAMPLES if example.no_refresh], ids=str)
def test_control_without_the_refresh_loses_a_deposit(bank: Bank, locks: Lockfence, build: Build, orm: Example) -> None:
    with closing(bank.start(build(orm, orm.no_refresh), "alice")) as alice:
        balance, _ = row_after_wait(bank, locks, alice)
    assert balance == 1


def test_control_with_a_reused_struct_restores_a_cleared_column(bank: Bank, locks: Lockfence, build: Build) -> None:
    """This needs a time column: GORM does clear a pointer to a string."""
    with closing(bank.start(build(named("GORM"), REUSED_STRUCT), "alice")) as alice:
        assert row_after_wait(bank, locks, alice) == (101, date(2000, 1, 1))


def test_the_commit_precedes_the_release(bank: Bank, locks: Lockfence, alice: Worker) -> None:
    """Otherwise a request that takes the lock twice could deadlock with the next holder."""
    account = bank.open_account()
    with bank.stalled_deposit(alice, account, "before_commit") as reply:
        assert locks.info(f"lock:account:{account}").holders == 1
    assert reply.result() == "ok"


def test_a_worker_survives_the_end_of_its_session(bank: Bank, alice: Worker) -> None:
    """The page recommends a timeout that makes PostgreSQL end sessions."""
    account = bank.open_account()
    with bank.stalled_deposit(alice, account, "before_write") as reply:
        bank.execute("SELECT pg_terminate_backend(%s)", bank.blocked_sessions("alice"))
        assert reply.result() != "ok"
    assert alice.deposit(account).result() == "ok"
    assert bank.balance(account) == 1


def test_the_idle_timeout_ends_a_frozen_holders_transaction(bank: Bank, locks: Lockfence, build: Build) -> None:
    account = bank.open_account()
    with closing(bank.start(build(named("psycopg")), "bob")) as bob, closing(bank.postgres.connect()) as frozen:
        with locks.lock(f"lock:account:{account}") as lock:
            lock.fence_sql(frozen)
        frozen.execute("UPDATE accounts SET balance = 100 WHERE id = %s", [account])
        reply = bob.deposit(account)
        eventually(lambda: bank.blocked_sessions("bob"))
        frozen.execute(f"SET {idle_timeout('PostgreSQL')} = 1000")
        assert reply.result() == "ok"
    assert bank.balance(account) == 1


def test_the_table_has_every_example() -> None:
    deposits = {file.name for file in (ROOT / "docs/sql").iterdir() if " deposit(" in file.read_text()}
    assert deposits == set(FILES.values())
    assert set(FILES) == {example.heading for example in [*EXAMPLES, RETRY]} | {"PyMySQL"}
