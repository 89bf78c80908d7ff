"""Today's workers and drivers, with the libraries of the previous release. Run this file to build them."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from releases import PREVIOUS
from worker import JAVA_TARGET, ROOT, TARGET, class_archive

TREE = TARGET / "released" / PREVIOUS
SCRIPT_WORKERS = "clients/conformance/workers"
GO_WORKER = "clients/go/tests/worker"
JAVA_WORKER = "clients/java/src/test/java/lockfence/conformance"
RUST_WORKER = "crates/conformance/src"


def program_of(library: str) -> list[str | Path]:
    match library:
        case "threads" | "asyncio":
            path = f"PYTHONPATH={TREE / 'clients/python'}"
            return ["env", path, sys.executable, TREE / SCRIPT_WORKERS / "worker.py", library]
        case "node-redis" | "ioredis":
            return ["node", TREE / SCRIPT_WORKERS / "worker.mjs", library]
        case "lettuce" | "jedis":
            return ["java", f"-XX:SharedArchiveFile={class_archive(library)}", f"@{TREE}/worker.args", library]
    return [TREE / f"{library}-worker"]


def build() -> None:
    TREE.mkdir(parents=True, exist_ok=True)
    _update(_build_scripts, SCRIPT_WORKERS)
    _update(_build_go, GO_WORKER)
    _update(_build_java, JAVA_WORKER)
    _update(_build_rust, RUST_WORKER)
    arguments = (JAVA_TARGET / "worker.args").read_text()
    todays_classes = f"{JAVA_TARGET}/classes:{JAVA_TARGET}/test-classes"
    assert todays_classes in arguments
    (TREE / "worker.args").write_text(arguments.replace(todays_classes, f"{TREE}/clients/java/src/main/resources"))


def _update(step: Callable[[], None], worker: str) -> None:
    """Runs a step of the build, unless it has run since today's worker last changed."""
    stamp = TREE / f"{step.__name__}.done"
    changed = max(file.stat().st_mtime for file in (ROOT / worker).iterdir())
    if not stamp.exists() or stamp.stat().st_mtime < changed:
        step()
        stamp.touch()


def _extract(tree: Path, worker: str, *paths: str) -> None:
    archive = subprocess.check_output(["git", "archive", PREVIOUS, *paths], cwd=ROOT)
    # Without --touch, cargo takes the files for unchanged after it has built another release.
    subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=tree, check=True)
    shutil.rmtree(tree / worker)
    shutil.copytree(ROOT / worker, tree / worker, copy_function=shutil.copy)


def _build_scripts() -> None:
    _extract(TREE, SCRIPT_WORKERS, "clients/python", "clients/node", "clients/conformance")
    subprocess.run([sys.executable, "-m", "compileall", "-q", TREE / "clients/python/lockfence"], check=True)
    node = TREE / "clients/node"
    (node / "node_modules").unlink(missing_ok=True)
    (node / "node_modules").symlink_to(ROOT / "clients/node/node_modules")
    subprocess.run(["node", "node_modules/typescript/bin/tsc", "--noCheck"], cwd=node, check=True)


def _build_go() -> None:
    _extract(TREE, GO_WORKER, "clients/go")
    subprocess.run(["go", "build", "-o", TREE / "go-worker"], cwd=TREE / GO_WORKER, check=True)


def _build_java() -> None:
    _extract(TREE, JAVA_WORKER, "clients/java")
    # The worker's own class path lacks Spring, which the library needs only to compile.
    jars = TREE / "compile.classpath"
    list_jars = ["mvn", "--batch-mode", "--quiet", "dependency:build-classpath", f"-Dmdep.outputFile={jars}"]
    subprocess.run(list_jars, cwd=ROOT / "clients/java", check=True)
    options = ["-proc:none", "-cp", jars.read_text(), "-sourcepath", "main/java:test/java", "-d", "main/resources"]
    command = ["javac", "-J-XX:TieredStopAtLevel=1", *options, TREE / JAVA_WORKER / "Worker.java"]
    subprocess.run(command, cwd=TREE / "clients/java/src", check=True)


def _build_rust() -> None:
    """It shares the checkout's compiled dependencies, which have their features only with `--workspace`.

    Another name for the worker, and other options for the crates, keep their files apart from those of the checkout.
    """
    with TemporaryDirectory() as folder:
        source = Path(folder)
        _extract(source, RUST_WORKER)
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
        (TARGET / "debug" / name).replace(TREE / "rust-worker")


if __name__ == "__main__":
    build()
