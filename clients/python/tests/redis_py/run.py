"""Downloads the source package of redis-py, and runs its tests of locks: run.py FOLDER."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from pathlib import Path

import redis

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
from servers import Server  # noqa: E402

VERSION = "8.2.1"  # adapter.py lists the differences from this version's tests
if redis.__version__ != VERSION:
    sys.exit(f"this needs redis-py {VERSION}, not {redis.__version__}")

name = f"redis-{VERSION}"
folder = Path(sys.argv[1])
if not (folder / name).exists():
    options = ["--quiet", "--no-deps", "--no-binary", "redis", "--dest", str(folder)]
    subprocess.run([sys.executable, "-m", "pip", "download", *options, f"redis=={VERSION}"], check=True)
    with tarfile.open(folder / f"{name}.tar.gz") as package:
        package.extractall(folder, [member for member in package if "/redis/" not in member.name], filter="data")

server = Server()
options = [
    "-p",
    "adapter",
    "-rxXfE",
    "--disable-warnings",
    "-W",
    "ignore::ResourceWarning",
    "--redis-url",
    f"redis://127.0.0.1:{server.port}",
]
environment = {**os.environ, "PYTHONPATH": f"{HERE}:{HERE.parents[1]}"}
tests = [sys.executable, "-m", "pytest", *options, "tests/test_lock.py"]
status = subprocess.run(tests, cwd=folder / name, env=environment).returncode
server.close()
sys.exit(status)
