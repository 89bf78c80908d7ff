"""Installs and runs the programs that these tests need."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from worker import ROOT, TARGET

PROGRAMS = Path(__file__).resolve().parent / "programs"
CACHE = TARGET / "platforms"


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    return subprocess.check_output(command, cwd=cwd, env=os.environ | variables, stdin=subprocess.DEVNULL, text=True)


@contextmanager
def running(*command: str | Path, cwd: Path, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, cwd=cwd, env=os.environ | variables, stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def from_conda(name: str, *arguments: str) -> Path:
    """Returns a directory with these packages, which is kept for later runs."""
    stamp, wanted = CACHE / name / "installed", " ".join(arguments)
    if not stamp.exists() or stamp.read_text() != wanted:
        run("scripts/conda-install", stamp.parent, *arguments)
        stamp.write_text(wanted)
    return stamp.parent


def npm_install(project: Path, *packages: str | Path) -> None:
    (project / "package.json").write_text("{}")
    run("npm", "install", "--loglevel=error", "--no-audit", "--no-fund", *packages, cwd=project)
