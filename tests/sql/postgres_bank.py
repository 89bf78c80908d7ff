"""The page's tables in PostgreSQL, and the workers that deposit into them."""

import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

from builds import HERE, Command
from postgres import Postgres
from servers import Server, eventually
from sql_page import block, blocks


class Worker:
    """A process that deposits 1 for each account ID on its stdin, and prints `=> ok`, or `=> ` and the error."""

    def __init__(self, command: Command, environment: dict[str, str]) -> None:
        self.process = subprocess.Popen(
            command, env=os.environ | environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.reader = ThreadPoolExecutor(1)
        assert self._reply() == "ready"

    def _reply(self) -> str:
        for line in self.process.stdout:
            print(line, end="")
            if line.startswith("=> "):
                return line.removeprefix("=> ").strip()
        raise AssertionError("the worker has exited")

    def deposit(self, account: int) -> Future[str]:
        print(account, file=self.process.stdin, flush=True)
        return self.reader.submit(self._reply)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self.reader.shutdown()


class Bank:
    def __init__(self, postgres: Postgres, server: Server) -> None:
        self.postgres, self.server = postgres, server
        self.execute = postgres.connect(autocommit=True).execute
        for script in [*blocks("Create the table"), block("Retrying safely", "sql"), (HERE / "gates.sql").read_text()]:
            self.execute(script)

    def start(self, command: Command, role: str, **variables: str) -> Worker:
        address = f"127.0.0.1:{self.postgres.port}/postgres"
        environment = {
            "DATABASE_URL": f"postgresql://{role}@{address}",
            "JDBC_URL": f"jdbc:postgresql://{address}?user={role}",
            "LOCKS_PORT": str(self.server.port),
        }
        return Worker(command, environment | variables)

    def open_account(self) -> int:
        return self.execute("INSERT INTO accounts SELECT max(id) + 1, 0 FROM accounts RETURNING id").fetchone()[0]

    def balance(self, account: int) -> int:
        return self.execute("SELECT balance FROM accounts WHERE id = %s", [account]).fetchone()[0]

    def break_lock(self, account: int) -> None:
        with self.server.client() as client:
            assert client.execute_command("LOCK.BREAK", f"lock:account:{account}") == 1

    def blocked_sessions(self, role: str) -> list[int]:
        query = "SELECT pid FROM pg_stat_activity WHERE usename = %s AND wait_event_type = 'Lock'"
        return [pid for [pid] in self.execute(query, [role])]

    @contextmanager
    def stalled_deposit(self, alice: Worker, account: int, gate: str) -> Iterator[Future[str]]:
        """Starts a deposit, which waits at a gate of gates.sql until the block ends."""
        self.execute("SELECT pg_advisory_lock(hashtext(%s))", [gate])
        try:
            reply = alice.deposit(account)
            eventually(lambda: reply.done() or self.blocked_sessions("alice"))
            assert not reply.done(), reply.result()
            yield reply
        finally:
            self.execute("SELECT pg_advisory_unlock_all()")
        reply.result()
