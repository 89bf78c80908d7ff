"""The modules and permissions of releases, from git."""

import re
import subprocess

from worker import ROOT

COMMITS = dict(re.findall(r"^([1-9]\S+) (\w+)", (ROOT / "tests/released/releases.txt").read_text(), re.MULTILINE))
SINCE_1_0 = tuple(COMMITS.values())
PREVIOUS = SINCE_1_0[-1]
V1_0, V1_1, V1_2, V1_5 = COMMITS["1.0.0"], COMMITS["1.1.0"], COMMITS["1.2.0"], COMMITS["1.5.0"]
V1_9 = COMMITS["1.9.0"]
WITHOUT_KEEP = "47dda2c"


def released_module(release: str) -> str:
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
