"""Workers with the libraries of releases. Run this file to build those that are missing or out of date.

The libraries of 1.0.0 get their own workers, and later ones get today's. Python, Node.js and Java get today's drivers.
Before 1.9.0, Java's worker is that of 1.5.0, because today's needs classes that those libraries lack.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from releases import PREVIOUS, SINCE_1_0, V1_0, V1_1, V1_5, V1_9
from worker import JAVA_TARGET, ROOT, TARGET, class_archive

IS_FULL = os.environ.get("LOCKFENCE_TABLE") == "full"
IN_TABLE = SINCE_1_0[1:] if IS_FULL else (PREVIOUS,)
RELEASES = SINCE_1_0 if IS_FULL else (V1_0, V1_1, PREVIOUS)
WITH_RUST = IN_TABLE  # it takes longer to build than all others together
WITH_OBSERVER = SINCE_1_0[SINCE_1_0.index(V1_9) :]
SCRIPT_WORKERS = "clients/conformance/workers"
GO_WORKER = "clients/go/tests/worker"
JAVA_WORKER = "clients/java/src/test/java/lockfence/conformance"
RUST_WORKER = "crates/conformance/src"


def program_of(release: str, library: str) -> list[str | Path]:
    tree = _tree_of(release)
    match library:
        case "threads" | "asyncio":
            path = f"PYTHONPATH={tree / 'clients/python'}"
            return ["env", path, sys.executable, tree / SCRIPT_WORKERS / "worker.py", library]
        case "node-redis" | "ioredis":
            return ["node", tree / SCRIPT_WORKERS / "worker.mjs", library]
        case "lettuce" | "jedis":
            return ["java", f"-XX:SharedArchiveFile={class_archive(library)}", f"@{tree}/worker.args", library]
    return [tree / f"{library}-worker"]


def build(release: str) -> None:
    tree = _tree_of(release)
    tree.mkdir(parents=True, exist_ok=True)
    _update(release, _build_scripts, SCRIPT_WORKERS)
    _update(release, _build_go, GO_WORKER)
    _update(release, _build_java, JAVA_WORKER)
    if release in WITH_RUST:
        _update(release, _build_rust, RUST_WORKER)
    arguments = (JAVA_TARGET / "worker.args").read_text()
    todays_classes = f"{JAVA_TARGET}/classes:{JAVA_TARGET}/test-classes"
    assert todays_classes in arguments
    (tree / "worker.args").write_text(arguments.replace(todays_classes, f"{tree}/clients/java/src/main/resources"))


def _tree_of(release: str) -> Path:
    return TARGET / "released" / release


def _update(release: str, step: Callable[[str, Path], None], worker: str) -> None:
    """Runs a step of the build, unless it has run since today's worker last changed."""
    tree = _tree_of(release)
    stamp = tree / f"{step.__name__}.done"
    changed = max(file.stat().st_mtime for file in (ROOT / worker).iterdir())
    if not stamp.exists() or (release != V1_0 and stamp.stat().st_mtime < changed):
        step(release, tree)
        stamp.touch()


def _unpack(release: str, tree: Path, *paths: str) -> None:
    archive = subprocess.check_output(["git", "archive", release, *paths], cwd=ROOT)
    # Without --touch, cargo takes the files for unchanged after it has built another release.
    subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=tree, check=True)


def _extract(release: str, tree: Path, worker: str, *paths: str) -> None:
    _unpack(release, tree, *paths)
    if release != V1_0:
        shutil.rmtree(tree / worker)
        shutil.copytree(ROOT / worker, tree / worker, copy_function=shutil.copy)


def _build_scripts(release: str, tree: Path) -> None:
    _extract(release, tree, SCRIPT_WORKERS, "clients/python", "clients/node", "clients/conformance")
    subprocess.run([sys.executable, "-m", "compileall", "-q", tree / "clients/python/lockfence"], check=True)
    node = tree / "clients/node"
    (node / "node_modules").unlink(missing_ok=True)
    (node / "node_modules").symlink_to(ROOT / "clients/node/node_modules")
    subprocess.run(["node", "node_modules/typescript/bin/tsc", "--noCheck"], cwd=node, check=True)


def _build_go(release: str, tree: Path) -> None:
    _extract(release, tree, GO_WORKER, "clients/go")
    package = tree / ("clients/go/internal/worker" if release == V1_0 else GO_WORKER)
    if release not in WITH_OBSERVER:
        (package / "observer.go").unlink(missing_ok=True)
    subprocess.run(["go", "build", "-o", tree / "go-worker"], cwd=package, check=True)


def _build_java(release: str, tree: Path) -> None:
    if release in WITH_OBSERVER:
        _extract(release, tree, JAVA_WORKER, "clients/java")
    else:
        _unpack(release, tree, "clients/java")
        if release != V1_0:
            _unpack(V1_5, tree, JAVA_WORKER)
    drivers = (JAVA_TARGET / "worker.classpath").read_text()
    options = ["-proc:none", "-cp", drivers, "-sourcepath", "main/java:test/java", "-d", "main/resources"]
    command = ["javac", "-J-XX:TieredStopAtLevel=1", *options, tree / JAVA_WORKER / "Worker.java"]
    subprocess.run(command, cwd=tree / "clients/java/src", check=True)


def _build_rust(release: str, tree: Path) -> None:
    """It shares the checkout's compiled dependencies, which have their features only with `--workspace`.

    Another name for the worker, and other options for the crates, keep their files apart from those of the checkout.
    """
    with TemporaryDirectory() as folder:
        source = Path(folder)
        _extract(release, source, RUST_WORKER)
        manifest = source / "crates/conformance/Cargo.toml"
        program = '[[bin]]\nname = "'
        manifest.write_text(manifest.read_text().replace(program, program + "released-"))
        name = "released-lockfence-conformance"
        options = [
            f"--config=profile.dev.package.lockfence-{crate}.{option}"
            for crate in ("core", "client", "conformance")
            for option in ("codegen-units=4", "debug=false", "incremental=false")
        ]
        paths = ["--manifest-path", source / "Cargo.toml", "--target-dir", TARGET]
        subprocess.run(["cargo", "build", "--locked", "--workspace", "--bin", name, *paths, *options], check=True)
        (TARGET / "debug" / name).replace(tree / "rust-worker")


if __name__ == "__main__":
    for each in RELEASES:
        build(each)
