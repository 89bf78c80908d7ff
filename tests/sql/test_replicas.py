"""Runs the Django and SQLAlchemy examples in an application that routes its reads to a lagging replica."""

from contextlib import closing

from builds import Build, Command
from postgres_bank import Bank
from postgres_replica import Replica
from sql_examples import NO_ROW_LOCK, named

ROUTER = """
replica = create_engine(engine.url.set(port=int(os.environ["REPLICA_PORT"])))

class RoutingSession(Session):
    def get_bind(self, mapper=None, clause=None, **options):
        return replica if clause is not None and clause.is_select else engine

"""
ROUTING_SESSION = {"^(?=def deposit)": ROUTER, "with Session": "with RoutingSession"}


def deposit_during_lag(bank: Bank, command: Command) -> tuple[str, int]:
    """Deposits 1 after a deposit of 100 that the replica lacks. Returns the reply and the balance."""
    account = bank.open_account()
    with closing(Replica(bank.postgres)) as replica:
        bank.execute("UPDATE accounts SET balance = 100 WHERE id = %s", [account])
        with closing(bank.start(command, "bob", REPLICA_PORT=str(replica.port))) as worker:
            return worker.deposit(account).result(), bank.balance(account)


def test_django_reads_the_primary(bank: Bank, build: Build) -> None:
    assert deposit_during_lag(bank, build(named("Django"))) == ("ok", 101)


def test_django_reads_a_deferred_field_from_the_primary(bank: Bank, build: Build) -> None:
    command = build(named("Django"), {r"404\(Account": '404(Account.objects.only("id")'})
    assert deposit_during_lag(bank, command) == ("ok", 101)


def test_control_without_the_alias_loses_a_deposit(bank: Bank, build: Build) -> None:
    assert deposit_during_lag(bank, build(named("Django"), {r"\.using\(connection.alias\)": ""})) == ("ok", 1)


def test_sqlalchemy_fails_rather_than_read_the_replica(bank: Bank, build: Build) -> None:
    reply, balance = deposit_during_lag(bank, build(named("SQLAlchemy"), ROUTING_SESSION))
    assert "read-only transaction" in reply
    assert balance == 100


def test_control_without_the_row_lock_loses_a_deposit(bank: Bank, build: Build) -> None:
    assert deposit_during_lag(bank, build(named("SQLAlchemy"), ROUTING_SESSION | NO_ROW_LOCK)) == ("ok", 1)
