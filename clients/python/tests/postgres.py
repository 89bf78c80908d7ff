"""A PostgreSQL server in a folder of its own, on a free port."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from servers import eventually, free_port


class Postgres:
    def __init__(self):
        initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        assert initdb, "the long tests need PostgreSQL (Debian: apt-get install postgresql)"
        programs = Path(initdb).resolve().parent
        self.folder, self.port = tempfile.mkdtemp(prefix="lockfence-postgres-"), free_port()
        self.dsn = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        self.url = self.dsn.replace("postgresql", "postgresql+psycopg")
        how = {"cwd": self.folder, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:  # PostgreSQL refuses root
            how["user"] = "postgres"
            shutil.chown(self.folder, "postgres")
        subprocess.run([initdb, "--no-sync", "-U", "postgres", "-A", "trust", "-E", "UTF8", "."], check=True, **how)
        address = ["-h", "127.0.0.1", "-p", str(self.port)]
        self.process = subprocess.Popen([programs / "postgres", "-F", "-D", ".", "-k", "", *address], **how)
        eventually(lambda: subprocess.run([programs / "pg_isready", *address], **how).returncode == 0)

    def connect(self, **settings):
        import psycopg

        return psycopg.connect(self.dsn, **settings)

    def close(self):
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()
        shutil.rmtree(self.folder)
