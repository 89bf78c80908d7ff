"""A MariaDB server in a folder of its own, on a Unix socket."""

import getpass
import os
import shutil
import subprocess
import tempfile
from contextlib import suppress

import pymysql
from servers import eventually


class MariaDb:
    def __init__(self):
        program = shutil.which("mariadbd", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "this test needs MariaDB (Debian: apt-get install mariadb-server-core)"
        self.folder = tempfile.mkdtemp(prefix="lockfence-mariadb-")
        self.socket = f"{self.folder}/socket"
        os.mkdir(f"{self.folder}/bank")  # a folder is a database
        place = [f"--datadir={self.folder}", f"--socket={self.socket}", f"--user={getpass.getuser()}"]
        self.process = subprocess.Popen([program, "--no-defaults", "--skip-networking", "--skip-grant-tables", *place])
        eventually(self.answers)

    def answers(self):
        assert self.process.poll() is None, "MariaDB has ended"
        with suppress(pymysql.OperationalError), self.connect():
            return True

    def connect(self):
        return pymysql.connect(unix_socket=self.socket, database="bank")

    def close(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.folder)
