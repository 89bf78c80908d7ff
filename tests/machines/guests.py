"""Debian guests under qemu, and an operator's shell beside them. Their network namespace has no route outward."""

import logging
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from hosts import Namespace, kill
from worker import TARGET

IMAGE = TARGET / "machines/image"
PATIENCE = 600  # seconds; emulation is slow

SSH_CONFIG = f"""IdentityFile {IMAGE}/key
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
KexAlgorithms curve25519-sha256
ServerAliveInterval 20
"""
# The options from tsc on make emulation faster.
KERNEL = (
    "root=/dev/nvme0n1 rw rootwait console=ttyS0 quiet systemd.show_status=1 tsc=reliable no_timer_check"
    " norandmaps nokaslr mitigations=off cryptomgr.notests init_on_alloc=0"
)


def repeat(step: Callable[[], object]) -> None:
    """Until the step no longer fails an assertion."""
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        try:
            step()
            return
        except AssertionError:
            time.sleep(3)
    step()


class Lan(Namespace):
    def __init__(self, folder: Path) -> None:
        (folder / "hosts").write_text("127.0.0.1 localhost\n")
        super().__init__(folder / "hosts")
        self.folder = folder
        self.ip("link set lo up", "link add name switch up type bridge", "address add 10.0.0.254/24 dev switch")
        (folder / "ssh_config").write_text(SSH_CONFIG)
        ssh = folder / "ssh"
        ssh.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/ssh_config "$@"\n')
        ssh.chmod(0o755)

    def run(self, script: str) -> str:
        """The script must succeed, and print the lines that it shows after `# =>`."""
        environment = {"PATH": f"{self.folder}:{self.folder}/usr/bin:{os.environ['PATH']}"}
        command = ["env", "--chdir", self.folder, "timeout", str(PATIENCE), "bash", "-ec", script]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = self.spawn(command, env=environment, **pipes)
        printed = process.communicate()[0].decode().replace("\r", "").strip()
        logging.info("$ %s\n%s", script.strip(), printed[-2000:])
        assert process.returncode == 0, f"{script}\n{printed}"
        for line in script.splitlines():
            assert not line.startswith("# => ") or line.removeprefix("# => ") in printed.splitlines(), printed
        return printed


class Guest:
    def __init__(self, lan: Lan, number: int) -> None:
        self._lan, self._number = lan, number
        self.address = f"10.0.0.{number}"
        self.console = lan.folder / f"host{number}.console"
        self._disk = lan.folder / f"host{number}.img"
        subprocess.run(["cp", "--sparse=always", IMAGE / "disk.img", self._disk], check=True)
        lan.ip(f"tuntap add tap{number} mode tap", f"link set tap{number} master switch up")
        self.power_on()

    def __repr__(self) -> str:
        return self.address

    def run(self, script: str) -> str:
        """As root, with the variables of the file `variables` in root's home."""
        return self._lan.run(self._ssh(f". ./variables; set -e; {script}\n"))

    def copy_in(self, source: Path, name: str) -> None:
        self._lan.run(f"{self._ssh(f'cat >{name}')} <{source}")

    def copy_out(self, name: str) -> Path:
        self._lan.run(f"{self._ssh(f'cat {name}')} >{name}")
        return self._lan.folder / name

    def power_on(self) -> None:
        number = self._number
        self.console.write_text("")
        command = f"""qemu-system-x86_64 -accel tcg -m 768 -nodefaults -display none -device virtio-rng-pci
            -serial file:{self.console} -monitor stdio
            -kernel {IMAGE}/vmlinuz -append '{KERNEL} systemd.hostname=host{number}'
            -drive file={self._disk},format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1
            -netdev tap,id=net,ifname=tap{number},script=no,downscript=no
            -device virtio-net-pci,netdev=net,mac=52:54:00:00:00:0{number},romfile="""
        self._qemu = self._lan.spawn(shlex.split(command), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)

    def cut_power(self) -> None:
        """The guest loses its page cache. What it has handed to its disk stays."""
        logging.info("%s loses its power", self)
        kill(self._qemu)

    def set_link(self, state: str) -> None:
        os.write(self._qemu.stdin.fileno(), f"set_link net {state}\n".encode())

    def await_login(self) -> None:
        """Also sets the clock, which starts up to a second off. The time is read when the slow login has ended."""
        login = self._ssh("echo; read -r now; date --set @$now")
        send_time = "read -ru $COPROC; echo $EPOCHREALTIME >&${COPROC[1]}"
        repeat(lambda: self._lan.run(f"coproc {login}; {send_time}; wait $!"))

    def _ssh(self, script: str) -> str:
        return f"ssh root@{self} {shlex.quote(script)}"
