"""The module and the permissions of the previous release, from git."""

import re
import subprocess

from worker import ROOT

PREVIOUS = (ROOT / "tests/released/releases.txt").read_text().split()[-1]


def released_module(release: str = PREVIOUS) -> str:
    return subprocess.check_output([ROOT / "scripts/released", release], text=True).strip()


def listed_permissions(*purposes: str, release: str | None = None) -> list[str]:
    """Those in the rows of docs/permissions.md that contain these words: today, or in a release."""
    path = "docs/permissions.md"
    if release:
        page = subprocess.check_output(["git", "show", f"{release}:{path}"], cwd=ROOT, text=True)
    else:
        page = (ROOT / path).read_text()
    table = re.findall(r"^\| (.*?) \| `(\+.*?)`", page, re.MULTILINE)
    rows = [next(row for purpose, row in table if wanted in purpose) for wanted in purposes]
    return " ".join(rows).replace("\\", "").split()
