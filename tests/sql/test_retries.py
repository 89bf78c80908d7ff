"""After a lost lock, a transaction may or may not have committed. The page's retry deposits once in either case."""

from contextlib import closing

import pytest
from builds import Build, Command
from postgres_bank import Bank
from servers import eventually
from sql_examples import RETRY, Edits, Example, named


def interrupted_deposit(bank: Bank, command: Command, gate: str) -> tuple[str, int]:
    """Deposits 1, and breaks the lock at a gate. Returns the reply and the balance."""
    account = bank.open_account()
    with closing(bank.start(command, "alice")) as alice:
        with bank.stalled_deposit(alice, account, gate) as reply:
            [session] = bank.blocked_sessions("alice")
            bank.break_lock(account)
            eventually(lambda: not bank.execute("SELECT 1 FROM pg_stat_activity WHERE pid = %s", [session]).rowcount)
        return reply.result(), bank.balance(account)


@pytest.mark.parametrize("gate", ["before_fence", "before_write", "before_commit", "during_commit"])
def test_the_retry_deposits_once(bank: Bank, build: Build, gate: str) -> None:
    assert interrupted_deposit(bank, build(RETRY), gate) == ("ok", 1)


def test_the_retry_survives_a_connection_error_at_the_commit(bank: Bank, build: Build) -> None:
    account = bank.open_account()
    with closing(bank.start(build(RETRY), "alice")) as alice:
        with bank.stalled_deposit(alice, account, "before_commit") as reply:
            bank.execute("SELECT pg_terminate_backend(%s, 60000)", bank.blocked_sessions("alice"))
        assert (reply.result(), bank.balance(account)) == ("ok", 1)


def test_control_without_the_request_id_deposits_twice(bank: Bank, build: Build) -> None:
    command = build(RETRY, {"inserted.rowcount == 0": "False"})
    assert interrupted_deposit(bank, command, "during_commit") == ("ok", 2)


@pytest.mark.parametrize(
    ("example", "edits", "error"),
    [
        pytest.param(RETRY, {r"\(2, 1, 0\)": "[0]"}, "LockLost", id="asyncio"),
        pytest.param(named("pgx"), {"(?=return pgx.BeginFunc)": "ctx = lock.Context()\n"}, "context canceled", id="go"),
    ],
)
def test_one_error_has_both_outcomes(bank: Bank, build: Build, example: Example, edits: Edits, error: str) -> None:
    command = build(example, edits)
    for gate, expected in {"before_write": 0, "during_commit": 1}.items():
        reply, balance = interrupted_deposit(bank, command, gate)
        assert error in reply
        assert balance == expected


@pytest.mark.parametrize(("statement", "expected"), [("UPDATE", 0), ("COMMIT", 1)])
def test_the_signal_has_both_outcomes(bank: Bank, build: Build, statement: str, expected: int) -> None:
    """pg takes no signal, so other work in the block is aborted, right after the statement."""
    work = "while (!lock.signal.aborted) await new Promise((wake) => setTimeout(wake, 10));"
    command = build(named("pg"), {f"'{statement}.*": rf"\g<0> {work} lock.signal.throwIfAborted();"})
    account = bank.open_account()
    with closing(bank.start(command, "alice")) as alice, bank.stalled_deposit(alice, account, "before_write") as reply:
        bank.break_lock(account)
    assert "LockLost" in reply.result()
    assert bank.balance(account) == expected
