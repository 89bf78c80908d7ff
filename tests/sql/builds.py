"""Builds an example into a worker. Each builder takes the code and an empty directory, and returns the command."""

import filecmp
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path

from servers import ROOT
from sql_page import listing

HERE = Path(__file__).parent
TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "sql"
MAVEN = ["mvn", "--batch-mode", "--quiet"]
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

Command = list[str | Path]
Build = Callable[..., Command]


def run(command: Command, directory: Path, **environment: str) -> None:
    subprocess.run(command, cwd=directory, env=os.environ | environment, check=True)


def python(code: str, directory: Path) -> Command:
    (directory / "bank").mkdir()
    (directory / "bank/__init__.py").touch()
    (directory / "bank/example.py").write_text(code)
    return [sys.executable, shutil.copy(HERE / "python/worker.py", directory)]


@cache
def node_modules() -> Path:
    project, library, pinned = TOOLS / "node", ROOT / "clients/node", HERE / "node/package-lock.json"
    installed = project / "installed.json"
    if not (installed.exists() and filecmp.cmp(pinned, installed)):
        shutil.copytree(HERE / "node", project, dirs_exist_ok=True)
        run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], project)
        shutil.copy(pinned, installed)
    run(["node", "build.js"], library)
    shutil.copytree(library / "dist", project / "node_modules/lockfence/dist", dirs_exist_ok=True)
    shutil.copy(library / "package.json", project / "node_modules/lockfence")
    return project / "node_modules"


def node(code: str, directory: Path) -> Command:
    shutil.copytree(HERE / "node", directory, dirs_exist_ok=True)
    (directory / "node_modules").symlink_to(node_modules())
    (directory / "example.ts").write_text(code)
    if "PrismaClient" in code:
        (directory / "schema.prisma").write_text(listing("schema.prisma"))
        # Otherwise Prisma checks for updates, and downloads an engine that only migrations use.
        offline = {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": "/bin/false"}
        run(["node_modules/.bin/prisma", "generate", "--no-hints"], directory, **offline)
    run(["node_modules/.bin/tsc"], directory)
    return ["node", directory / "worker.js"]


def go(code: str, directory: Path) -> Command:
    (directory / "example.go").write_text(code)
    sources = [directory / "example.go", shutil.copy(HERE / "go/worker.go", directory)]
    run(["go", "vet", *sources], HERE / "go")
    run(["go", "build", "-o", directory / "worker", *sources], HERE / "go")
    return [directory / "worker"]


@cache
def java_library() -> Path:
    run([*MAVEN, "compile"], ROOT / "clients/java")
    return shutil.copytree(ROOT / "clients/java/target/classes", TOOLS / "classes", dirs_exist_ok=True)


@cache
def jars(profile: str) -> str:
    listing = TOOLS / f"{profile}.classpath"
    run([*MAVEN, f"-P{profile}", "dependency:build-classpath", f"-Dmdep.outputFile={listing}"], HERE / "java")
    return listing.read_text()


def java(code: str, directory: Path, worker: str = "JdbcWorker") -> Command:
    (directory / "Example.java").write_text(f"package bank;\n\n{code}")
    shutil.copy(HERE / f"java/{worker}.java", directory)
    classpath = f"{directory}:{java_library()}:{jars('jpa' if '@Entity' in code else 'jdbc')}"
    javac = ["javac", *(f"-J{flag}" for flag in QUICK_JVM), "-parameters", "-proc:none"]
    lint = ["-Xlint:all,-auxiliaryclass,-classfile,-path,-try", "-Werror"]
    run([*javac, *lint, "-cp", classpath, "-d", ".", *directory.glob("*.java")], directory)
    return ["java", *QUICK_JVM, "-cp", classpath, f"bank.{worker}"]


def spring(code: str, directory: Path) -> Command:
    (directory / "LockConfiguration.java").write_text(f"package bank;\n\n{listing('LockConfiguration.java')}")
    return java(code, directory, "SpringWorker")
