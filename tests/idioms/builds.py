"""Builds each language's program with the library of this checkout. Each builder returns the command that starts it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from servers import ROOT

HERE = Path(__file__).parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
TOOLS = TARGET / "idioms"
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

Command = list[str | Path]


def run(command: Command, directory: Path) -> None:
    subprocess.run(command, cwd=directory, check=True)


def python() -> Command:
    return [sys.executable, HERE / "python/idioms.py"]


def node() -> Command:
    project, library = TOOLS / "node", ROOT / "clients/node"
    tsc, installed = library / "node_modules/.bin/tsc", project / "node_modules/lockfence"
    shutil.copytree(HERE / "node", project, dirs_exist_ok=True)
    run(["npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"], project)
    run([tsc, "--outDir", installed / "dist"], library)
    shutil.copy(library / "package.json", installed)
    run([tsc], project)
    return ["node", project / "idioms.js"]


def go() -> Command:
    run(["go", "vet"], HERE / "go")
    run(["go", "build", "-buildvcs=false", "-o", TOOLS / "go"], HERE / "go")
    return [TOOLS / "go"]


def java() -> Command:
    listing, classes, library = TOOLS / "classpath", TOOLS / "classes", ROOT / "clients/java/src/main"
    run(["mvn", "--batch-mode", "--quiet", "dependency:build-classpath", f"-Dmdep.outputFile={listing}"], HERE / "java")
    shutil.rmtree(classes, ignore_errors=True)
    shutil.copytree(library / "resources", classes)
    javac = ["javac", *(f"-J{flag}" for flag in QUICK_JVM), "-proc:none", "-Xlint:all,-classfile,-path", "-Werror"]
    paths = ["-cp", listing.read_text(), "-sourcepath", library / "java", "-d", classes]
    run([*javac, *paths, "Idioms.java"], HERE / "java")
    return ["java", *QUICK_JVM, "-cp", f"{classes}:{listing.read_text()}", "Idioms"]


def rust() -> Command:
    shutil.copy(ROOT / "Cargo.lock", HERE / "rust")  # the same versions as in the main workspace
    run(["cargo", "build", "--workspace", "--quiet", "--target-dir", TARGET], HERE / "rust")
    return [TARGET / "debug/lockfence-idioms"]
