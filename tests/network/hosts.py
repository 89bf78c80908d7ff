"""Hosts in network namespaces, and the switch between them, which can drop and delay packets.

The namespaces have no names and no route to anything else. Each ends with its last process.
In place of /etc/hosts, their processes see a file with the names of the network's hosts.
"""

import logging
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from servers import eventually

Process = subprocess.Popen[bytes]
PREFERRED = ["nice", "--adjustment=-5"]


def send_signal(process: Process, number: signal.Signals) -> None:
    """Reaches the children of the process too."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)


def kill(process: Process) -> None:
    send_signal(process, signal.SIGKILL)
    process.wait()


class Namespace:
    def __init__(self, names: Path) -> None:
        self._processes: list[Process] = []
        script = 'mount --no-mtab --bind "$0" /etc/hosts && echo && exec cat'
        self._anchor = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", script, names], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self._anchor.stdout.readline(), "cannot make a network namespace"
        self.pid = self._anchor.pid
        self._enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--wd"]

    def spawn(self, command: Sequence[str | Path], **options: Any) -> Process:
        process = subprocess.Popen([*self._enter, *command], process_group=0, **options)
        self._processes.append(process)
        return process

    def ip(self, *commands: str) -> None:
        subprocess.run([*self._enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def nft(self, *commands: str) -> None:
        subprocess.run([*self._enter, "nft", "; ".join(commands)], check=True)

    def kill_processes(self) -> None:
        for process in self._processes:
            kill(process)

    def close(self) -> None:
        self.kill_processes()
        self._anchor.kill()
        self._anchor.communicate()


class Host(Namespace):
    def __init__(self, number: int, names: Path) -> None:
        super().__init__(names)
        self.name, self.address = f"host{number}.test", f"192.0.2.{number}"

    def __repr__(self) -> str:
        return self.address

    def prefer(self) -> None:
        """The processes that it starts from now on get a larger share of busy cores."""
        self._enter = [*PREFERRED, *self._enter]

    def vanish(self) -> None:
        """As after a power cut, its peers are not told that its connections have ended."""
        logging.info("%s vanishes", self)
        self.ip("link set eth0 down")
        self.kill_processes()

    def await_delivery(self) -> None:
        """Waits until the kernel has nothing left to send. It goes on sending for sockets that were closed normally."""
        eventually(lambda: self._unacknowledged_bytes() == 0)

    def _unacknowledged_bytes(self) -> int:
        tables = Path(f"/proc/{self.pid}/net").glob("tcp*")
        sockets = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
        return sum(int(queues.partition(":")[0], 16) for _, _, _, _, queues, *_ in sockets)


class Network:
    """A fault lasts for a `with` block, one at a time. No sender is told that its packets are dropped."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.hosts: list[Host] = []
        self._adding = threading.Lock()
        self._names = folder / "hosts"
        self._write_names()
        self._switch = Namespace(self._names)
        self._switch.ip("link add name switch up type bridge")
        self._switch.nft(
            "add table bridge faults", "add chain bridge faults drops { type filter hook forward priority 0; }"
        )

    def add_host(self) -> Host:
        with self._adding:
            number = len(self.hosts) + 1
            host = Host(number, self._names)
            self.hosts.append(host)
            self._write_names()
        self._switch.ip(f"link add name port{number} master switch up type veth peer name eth0 netns {host.pid}")
        host.ip("link set lo up", f"address add {host.address}/24 dev eth0", "link set eth0 up")
        return host

    def add_far_host(self, round_trip: float, far_from: Iterable[Host]) -> Host:
        """Its round trips to those hosts take that many seconds.

        That leaves little of a client's timeouts, so neither the host nor its cable must wait for other tests.
        """
        host = self.add_host()
        host.prefer()
        number = self.hosts.index(host) + 1
        self._switch.ip(
            f"link set port{number} nomaster",
            f"link add name far{number} master switch up type veth peer name cable{number}",
            f"link set cable{number} up",
        )
        cable = [*PREFERRED, sys.executable, Path(__file__).with_name("delay.py"), f"port{number}", f"cable{number}"]
        addresses = [each.address for each in far_from]
        process = self._switch.spawn([*cable, str(round_trip / 2), *addresses], stdout=subprocess.PIPE)
        assert process.stdout.readline(), "cannot delay packets"
        return host

    def change_address(self, host: Host) -> None:
        """The host keeps its name. It can move once."""
        old, host.address = host.address, f"192.0.2.{254 - self.hosts.index(host)}"
        logging.info("%s moves from %s to %s", host.name, old, host)
        host.ip(f"address delete {old}/24 dev eth0", f"address add {host.address}/24 dev eth0")
        self._write_names()

    def close(self) -> None:
        for namespace in [*self.hosts, self._switch]:
            namespace.close()

    @contextmanager
    def partition(self, *pairs: tuple[Iterable[Host], Iterable[Host]]) -> Iterator[None]:
        """Separates the two sides of each pair. All other links work."""
        with self._dropping(*(_between(*sides) for pair in pairs for sides in (pair, pair[::-1]))):
            yield

    @contextmanager
    def isolation(self, *hosts: Host, incoming: bool = True, outgoing: bool = True) -> Iterator[None]:
        directions = ["daddr"] * incoming + ["saddr"] * outgoing
        with self._dropping(*(f"ip {direction} {_set(hosts)}" for direction in directions)):
            yield

    @contextmanager
    def loss(self, hosts: Sequence[Host], percent: int) -> Iterator[None]:
        some = f"numgen random mod 100 < {percent}"
        with self._dropping(f"ip saddr {_set(hosts)} {some}", f"ip daddr {_set(hosts)} {some}"):
            yield

    @contextmanager
    def stalled_renewals(self) -> Iterator[None]:
        """A partition that begins for each connection just as it sends a renewal, whenever a library does that."""
        command = b"$11\r\nLOCK.EXTEND"
        offsets = range(128)  # a renewal can follow a background check in one packet
        matches = (f"ip protocol tcp @ih,{8 * offset},{8 * len(command)} 0x{command.hex()}" for offset in offsets)
        with self._dropping(*matches):
            yield

    def _write_names(self) -> None:
        """The file never shrinks, and is not emptied first: a host may be reading it."""
        lines = [f"127.0.0.1 localhost {socket.gethostname()}\n"]
        lines += [f"{host.address:15} {host.name}\n" for host in self.hosts]
        self._names.touch()
        with self._names.open("r+") as file:
            file.writelines(lines)

    @contextmanager
    def _dropping(self, *matches: str) -> Iterator[None]:
        self._switch.nft(*(f"add rule bridge faults drops {match} drop" for match in matches))
        logging.info("the switch drops %s", "; ".join(matches[:4]))
        # Started now, so that the fault ends on time on a busy machine.
        healer = self._switch.spawn(["nft", "--file", "-"], stdin=subprocess.PIPE)
        yield
        healer.communicate(b"flush chain bridge faults drops\n")
        assert healer.returncode == 0
        logging.info("the network is whole")


def _set(hosts: Iterable[Host]) -> str:
    return "{ " + ", ".join(host.address for host in hosts) + " }"


def _between(senders: Iterable[Host], receivers: Iterable[Host]) -> str:
    return f"ip saddr {_set(senders)} ip daddr {_set(receivers)}"
