"""Runs Windows programs under Debian's Wine, with conda-forge's Windows builds of Python and Node.js.

Wine 8 lacks TCP keepalive options, so this hides them from redis-py. It also supplies the random number source that Go
needs.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools import CACHE, from_conda, run, running

PATIENCE = 300
WITHOUT_KEEPALIVE_OPTIONS = "import socket\ndel socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT\n"
PROCESS_PRNG = "LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n"


class Wine:
    """Commands run in `project`, where Python also looks for packages."""

    def __init__(self, project: Path) -> None:
        programs = from_conda("windows", "python=3.12", "nodejs=22", "--platform=win-64")
        self.project, self._prefix = project, CACHE / "wine"
        self._variables = {
            "WINEPREFIX": str(self._prefix),
            "WINEPATH": f"Z:{programs};Z:{programs}/Library/bin",
            "WINEDEBUG": "-all",
            # Otherwise Wine offers to download Mono and Gecko, and adds itself to the desktop's menus.
            "WINEDLLOVERRIDES": "mscoree,mshtml,wbemprox,winemenubuilder.exe=",
            "PYTHONPATH": f"Z:{project}",
            "LC_ALL": "C.UTF-8",
        }

    def boot(self) -> None:
        self._prefix.mkdir(exist_ok=True)
        self._control("wineserver", f"--persistent={PATIENCE}")
        self._control("wine", "winecfg", "-v", "win10")
        # Unlike Windows, Wine 8 lacks the socket options that redis-py sets, and Go's source of random numbers.
        (self.project / "sitecustomize.py").write_text(WITHOUT_KEEPALIVE_OPTIONS)
        system = self._prefix / "drive_c/windows/system32"
        (system / "prng.def").write_text(PROCESS_PRNG)
        run("x86_64-w64-mingw32-ld", "--shared", "--entry=0", "-o", "bcryptprimitives.dll", "prng.def", cwd=system)

    def close(self) -> None:
        """Ends all processes of this Wine prefix."""
        self._control("wineserver", "--kill")

    @contextmanager
    def succeeding(self, line: str) -> Iterator[subprocess.Popen[bytes]]:
        """Runs a command line in cmd during the block. It must then exit by itself, with status 0."""
        # cmd opens the output, because Node.js cannot use a pipe that it inherits from Linux, nor Python a file.
        (self.project / "command.bat").write_text(f"@{line} <NUL >output.txt 2>&1\r\n@exit %errorlevel%\r\n")
        with running("wine", "cmd", "/c", "command.bat", cwd=self.project, **self._variables) as process:
            yield process
            assert process.wait(PATIENCE) == 0, self.output()

    def output(self) -> str:
        return (self.project / "output.txt").read_text(errors="replace").strip()

    def run(self, line: str) -> str:
        with self.succeeding(line):
            pass
        return self.output()

    def _control(self, *command: str) -> None:
        with running(*command, cwd=self.project, **self._variables) as process:
            assert process.wait() == 0, command
