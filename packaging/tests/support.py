"""Commands, processes and servers for the tests."""

import os
import re
import socket
import subprocess
import textwrap
import time
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
MODULE = "lib/redis/modules/liblockfence.so"
VERSION = re.search(r'^version = "(.*)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
PREVIOUS_RELEASE = (ROOT / "tests/released/releases.txt").read_text().split()[-1]
BUILD_SECONDS = 1800
WAIT_SECONDS = 90


def sh(command, cwd=None, **variables):
    """Runs a shell command that must succeed, and returns all that it printed."""
    done = subprocess.run(
        ["bash", "-euc", command],
        cwd=cwd,
        env=os.environ | {name: str(value) for name, value in variables.items()},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=BUILD_SECONDS,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}"
    return done.stdout


def documented(beginning, *pages):
    """The block of code that begins with these words, by default on the pages about installing."""
    text = "".join((ROOT / "docs" / page).read_text() for page in pages or ("install.md", "../packaging/README.md"))
    blocks = re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)
    [block] = [block for block in blocks if block.lstrip().startswith(beginning)]
    return textwrap.dedent(block).strip()


def wait_for(look):
    """The first result of `look` that is true. A server that is still starting is asked again."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            if seen := look():
                return seen
        except (OSError, redis.ConnectionError) as error:
            seen = error
        assert time.monotonic() < deadline, f"gave up waiting; last seen: {seen!r}"
        time.sleep(0.05)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextmanager
def running(*command, **options):
    with subprocess.Popen([str(word) for word in command], **options) as process:
        try:
            yield process
        finally:
            process.kill()


@dataclass
class Server:
    port: int
    pid: int
    client: redis.Redis

    @property
    def url(self):
        return f"redis://127.0.0.1:{self.port}"

    def start_waiting(self, lock):
        """Adds a waiter that stays until `client` is closed."""
        waiters = self.client.info("lockfence")["lockfence_waiters"]
        connection = self.client.connection_pool.get_connection()
        connection.send_command("LOCK.ACQUIRE", lock, f"standby/{waiters}", 1000, "WAIT", 0)
        wait_for(lambda: self.client.info("lockfence")["lockfence_waiters"] > waiters)


@contextmanager
def redis_server(folder, module=None, **options):
    port = free_port()
    program = os.environ.get("REDIS_SERVER", "redis-server")
    load = ["--loadmodule", module] if module else []
    with (
        running(
            program, "--bind", "127.0.0.1", "--port", port, "--dir", folder, "--save", "", *load, **options
        ) as process,
        redis.Redis("127.0.0.1", port, decode_responses=True) as client,
    ):
        wait_for(client.ping)
        yield Server(port, process.pid, client)


def untar(dist, usr):
    """Installs the tarball under the strictest usual umask."""
    command = documented("(umask")
    assert command.count("/usr") == 1
    sh("umask 077; " + command.replace("/usr", '"$USR"'), dist, USR=usr)


def assert_program_writes(usr, server):
    """Makes the fenced write of install.md with the program in `usr`."""
    assert (usr / "bin/lockfence").is_file()
    sh(documented("lockfence --node").replace("6379", str(server.port)), usr, PATH=f"{usr}/bin:{os.environ['PATH']}")
    assert_written(server)


def assert_written(server):
    assert server.client.getdel("{hello}:state") == "installed"
