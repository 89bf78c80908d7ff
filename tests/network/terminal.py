"""An operator's interactive bash, on a host of its own. Its `ssh` asks the fleet, and all else is real."""

import logging
import os
import re
import select
import socketserver
import sys
import threading
import tty
from pathlib import Path

from fleet import Fleet
from manual import procedure

PROMPT = re.compile(r"<exit code (\d+)>$")
SILENCE = 300  # seconds; longer than the slowest sync and the AOF after it

SSH = """#!{python} -IS
import socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect({socket!r})
connection.sendall(" ".join(sys.argv[1:]).encode() + b"\\n")
sys.exit(int(connection.recv(10)))
"""


class Stopped(Exception):
    """A command has ended with an error. The text is what it printed."""


class Terminal:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        tools = fleet.network.folder / "tools"
        self._serve_ssh(tools)
        self._screen, device = os.openpty()
        tty.setcbreak(device)
        environment = fleet.environment() | {"PS1": "<exit code $?>", "PS2": "", "HISTFILE": ""}
        environment["PATH"] = f"{tools}:{environment['PATH']}"
        # A test that runs in the background inherits that SIGINT is ignored.
        bash = ["env", "--default-signal", "setsid", "--wait", "--ctty", "bash", "--norc", "--noediting", "-i"]
        fleet.network.add_host().spawn(bash, stdin=device, stdout=device, stderr=device, env=environment)
        os.close(device)
        self._read_to_prompt()
        self.prepare()

    def prepare(self) -> None:
        if self._fleet.sentinels:
            self.paste(procedure("Prepare your shell", *self._fleet.sentinels))

    def follow(self, heading: str, *servers: object, options: str = "") -> None:
        command = procedure(heading, *servers)
        if not self._fleet.sentinels:
            command = command.removesuffix(' --sentinels "$sentinels"')
        logging.info("the operator runs %s %s", command, options)
        printed = self.paste(f"{command} {options}")
        assert printed.splitlines()[-1].startswith("done"), printed

    def paste(self, text: str) -> str:
        with open(self._screen, "w", closefd=False) as keyboard:
            keyboard.write(f"{{\n{text}\n}}\n")  # the braces leave only one prompt
        printed, code = self._read_to_prompt()
        if code:
            raise Stopped(printed)
        return printed

    def after(self, words: str, action: str) -> None:
        """From now on, the script runs `action` after each `redis-cli` with these words."""
        self.paste(f'redis-cli() {{ command redis-cli "$@" || return; if [[ $* = *"{words}"* ]]; then {action}; fi; }}')
        self.paste("export -f redis-cli")

    def undisturbed(self) -> None:
        self.paste("unset -f redis-cli")

    def close(self) -> None:
        os.close(self._screen)
        self._ssh.shutdown()
        self._ssh.server_close()

    def _read_to_prompt(self) -> tuple[str, int]:
        printed = ""
        while not (prompt := PROMPT.search(printed)):
            assert select.select([self._screen], [], [], SILENCE)[0], f"the command hangs after:\n{printed}"
            text = os.read(self._screen, 4096).decode()
            logging.info("the terminal shows %r", text)
            printed += text
        return printed[: prompt.start()], int(prompt[1])

    def _serve_ssh(self, tools: Path) -> None:
        fleet = self._fleet

        class Login(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                address, *command = self.rfile.readline().decode().partition("root@")[2].split()
                self.wfile.write(b"%d" % fleet.ssh(address, command))

        tools.mkdir()
        socket, program = str(tools / "socket"), tools / "ssh"
        program.write_text(SSH.format(python=sys.executable, socket=socket))
        program.chmod(0o755)
        self._ssh = socketserver.UnixStreamServer(socket, Login)
        threading.Thread(target=self._ssh.serve_forever, daemon=True).start()
