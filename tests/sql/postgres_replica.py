"""A PostgreSQL standby that lags forever: it receives nothing after its base backup."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from postgres import Postgres
from servers import eventually, free_port


class Replica:
    def __init__(self, primary: Postgres) -> None:
        programs = Path(primary.process.args[0]).parent
        self.directory, self.port = Path(tempfile.mkdtemp(prefix="lockfence-replica-")), free_port()
        how = {"cwd": self.directory, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:  # PostgreSQL refuses root
            how["user"] = "postgres"
            shutil.chown(self.directory, "postgres")
        backup = [programs / "pg_basebackup", "--no-sync", "--checkpoint=fast", "-d", primary.dsn, "-D", "."]
        subprocess.run(backup, check=True, **how)
        (self.directory / "standby.signal").touch()
        address = ["-h", "127.0.0.1", "-p", str(self.port)]
        self.process = subprocess.Popen([programs / "postgres", "-F", "-D", ".", "-k", "", *address], **how)
        eventually(lambda: subprocess.run([programs / "pg_isready", *address], **how).returncode == 0)

    def close(self) -> None:
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()
        shutil.rmtree(self.directory)
