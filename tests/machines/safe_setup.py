"""The safe setup on three guests, as the manual's blocks make and maintain it."""

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from guests import Guest, Lan, repeat
from hosts import kill
from manual import blocks, procedure

STEPS = "../packaging/safe-setup/README.md", "Set up three hosts"
INSTALL, VARIABLES, CONFIGURE, START_SERVER, COUNT, START_SENTINEL, DOCTOR, LOCK = blocks(*STEPS)
SHELL = VARIABLES + "export SENTINEL_AUTH=$admin\n" + blocks("maintenance.md", "Prepare your shell")[0]


class SafeSetup:
    """At first, the guests have only the packages."""

    def __init__(self, lan: Lan, package: Path) -> None:
        self._lan = lan
        self._tokens: list[int] = []
        self.guests = [Guest(lan, number) for number in (1, 2, 3)]
        (lan.folder / "variables").write_text(SHELL)
        lan.run(f"dpkg-deb --extract {package} .")
        self.on_all(lambda guest: self._install(guest, package))

    def configure(self) -> None:
        self.on_all(lambda guest: guest.run(CONFIGURE))
        for guest in self.guests:
            guest.run(START_SERVER)
        repeat(lambda: self.guests[0].run(COUNT))
        self.on_all(lambda guest: guest.run(START_SENTINEL))
        repeat(lambda: self.guests[1].run(DOCTOR + LOCK))

    def on_all(self, action: Callable[[Guest], object]) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(action, self.guests))

    def run(self, script: str) -> str:
        """In the operator's shell."""
        return self._lan.run(f". ./variables; {script}")

    def ask(self, guest: Guest, command: str) -> str:
        return self.run(f"redis-cli -e -h {guest} {command}")

    def maintain(self, heading: str, *guests: Guest, options: str = "") -> None:
        printed = self.run(f"{procedure(heading, *(f'{guest}:6379' for guest in guests))} {options}")
        assert printed.splitlines()[-1].startswith("done")

    def by_role(self) -> list[Guest]:
        """The primary, and then the replicas."""
        primary, _ = self.ask(self.guests[0], "-p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").split()
        return sorted(self.guests, key=lambda guest: guest.address != primary)

    def await_health(self) -> None:
        repeat(lambda: self.run(DOCTOR))
        for guest in self.guests:
            # is-system-running fails while the boot waits for a unit, or if a unit has failed.
            repeat(lambda guest=guest: guest.run("systemctl is-active redis-server; systemctl is-system-running"))
            # A sentinel does nothing for 30 s after its clock was set back.
            repeat(lambda guest=guest: self.ask(guest, "-p 26379 INFO | grep sentinel_tilt:0"))

    @contextmanager
    def slow_sync(self, primary: Guest, seconds: int) -> Iterator[None]:
        keys = int(self.ask(primary, "DBSIZE"))
        self.ask(primary, f"CONFIG SET rdb-key-save-delay {seconds * 1_000_000 // keys}")
        yield
        self.ask(primary, "CONFIG SET rdb-key-save-delay 0")

    @contextmanager
    def losing_nothing(self) -> Iterator[None]:
        """A worker writes before, during and after the block, and the setup must be healthy at its end."""
        tokens = self._lan.folder / "tokens"
        command = [sys.executable, Path(__file__).with_name("writer.py"), *blocks(*STEPS, "python")]
        with tokens.open("w") as out, (self._lan.folder / "writer.log").open("a") as log:
            writer = self._lan.spawn(command, stdout=out, stderr=log)
        self._await_growth(tokens)
        yield
        self.await_health()
        self._await_growth(tokens)
        kill(writer)
        self._tokens += map(int, tokens.read_text().split())
        assert self._tokens == sorted(set(self._tokens))
        tokens.write_text("".join(f"{{report}}:{token}\n" for token in self._tokens))
        for guest in self.guests:
            assert int(self.ask(guest, "EXISTS $(<tokens)")) == len(self._tokens)

    def _await_growth(self, file: Path) -> None:
        size = file.stat().st_size
        repeat(lambda: self._lan.run(f"[ $(wc -c <{file.name}) -gt {size} ]"))

    def _install(self, guest: Guest, package: Path) -> None:
        guest.await_login()
        variables = self._lan.folder / f"variables-{guest}"
        variables.write_text(SHELL.replace("host=10.0.0.1", f"host={guest}"))
        guest.copy_in(variables, "variables")
        guest.copy_in(package, package.name)
        guest.run(f"yes | {INSTALL}")
