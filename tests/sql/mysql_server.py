"""A MySQL server from conda-forge, in a directory of its own, on a Unix socket."""

import getpass
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import pymysql
from builds import TOOLS, run
from servers import ROOT, eventually


class MySql:
    def __init__(self, version: str) -> None:
        prefix = TOOLS / f"mysql-{version}"
        program = prefix / "bin/mysqld"
        if not program.exists():
            run(["scripts/conda-install", prefix, f"mysql-server={version}"], ROOT)
        self.directory = Path(tempfile.mkdtemp(prefix="lockfence-mysql-"))
        self.socket = f"{self.directory}/socket"
        command = [program, "--no-defaults", f"--datadir={self.directory}", f"--user={getpass.getuser()}"]
        run([*command, "--initialize-insecure"], self.directory)
        (self.directory / "bank.sql").write_text("CREATE DATABASE bank;\n")
        access = ["--skip-networking", "--mysqlx=0", "--skip-grant-tables", f"--socket={self.socket}"]
        self.process = subprocess.Popen([*command, *access, f"--init-file={self.directory}/bank.sql"])
        eventually(self.answers)

    def answers(self) -> bool:
        assert self.process.poll() is None, "MySQL has exited"
        with suppress(pymysql.OperationalError), self.connect():
            return True
        return False

    def connect(self) -> pymysql.Connection:
        return pymysql.connect(unix_socket=self.socket, database="bank")

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory)
