"""The modules, libraries and permissions of releases, from git."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from worker import JAVA_TARGET, ROOT

WITHOUT_KEEP, V1_0, V1_1 = "47dda2c", "aafa747", "931e33a"
WORKERS = ("conformance/workers", "go/tests/worker", "java/src/test/java/lockfence/conformance")

Programs = dict[str, list[str | Path]]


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


def build_workers(release: str, folder: Path) -> Programs:
    """Workers with the release's libraries, except Rust's. Those for Node.js and Java get today's drivers.

    The libraries of 1.0.0 get their own workers, and later ones get today's.
    """
    archive = subprocess.check_output(["git", "archive", release, "clients"], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
    tree = folder / "clients"
    if release != V1_0:
        for worker in WORKERS:
            shutil.copytree(ROOT / "clients" / worker, tree / worker, dirs_exist_ok=True)
    python = ["env", f"PYTHONPATH={tree / 'python'}", sys.executable, tree / "conformance/workers/worker.py"]
    node, java = _build_node(tree), _build_java(tree / "java")
    return {
        "threads": [*python, "threads"],
        "asyncio": [*python, "asyncio"],
        "node-redis": [*node, "node-redis"],
        "ioredis": [*node, "ioredis"],
        "go": _build_go(tree / ("go/internal/worker" if release == V1_0 else "go/tests/worker")),
        "lettuce": [*java, "lettuce"],
        "jedis": [*java, "jedis"],
    }


def _build_node(tree: Path) -> list[str | Path]:
    (tree / "node/node_modules").symlink_to(ROOT / "clients/node/node_modules")
    subprocess.run(["node", "node_modules/typescript/bin/tsc", "--noCheck"], cwd=tree / "node", check=True)
    return ["node", tree / "conformance/workers/worker.mjs"]


def _build_go(package: Path) -> list[str | Path]:
    subprocess.run(["go", "build", "-o", "worker"], cwd=package, check=True)
    return [package / "worker"]


def _build_java(java: Path) -> list[str | Path]:
    drivers = (JAVA_TARGET / "worker.classpath").read_text()
    classes = java / "src/main/resources"
    sources = [java / "src/main/java", java / "src/test/java"]
    worker = sources[1] / "lockfence/conformance/Worker.java"
    options = ["-cp", drivers, "-sourcepath", ":".join(map(str, sources)), "-d", classes]
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", *options, worker], check=True)
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{classes}:{drivers}", "lockfence.conformance.Worker"]
