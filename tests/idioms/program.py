"""A running program, which has one idiom on one library.

Its arguments are the library, `old` or `new`, the idiom, its form, the server's port and the TTL in seconds.
It prints `ready`, and then runs one job for each lock name on its input. A job that gets the lock prints `working`,
and reads `finish` or `throw`. Each job ends with a line such as `ran`, `skipped`, `work failed` or `raised <error>`.
"""

import select
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from builds import Command

PATIENCE = 120


class Program:
    def __init__(self, command: Command, directory: Path) -> None:
        descriptor, self._log = tempfile.mkstemp(dir=directory)
        with open(descriptor, "w") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0
            )

    def read(self) -> str:
        assert select.select([self._process.stdout], [], [], PATIENCE)[0], f"the program hangs:\n{self.log()}"
        line = self._process.stdout.readline()
        assert line, f"the program has ended:\n{self.log()}"
        return line.decode().strip()

    def ask(self, line: str) -> str:
        self._process.stdin.write(f"{line}\n".encode())
        return self.read()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def log(self) -> str:
        return Path(self._log).read_text()

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()
