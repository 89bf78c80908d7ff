"""`lockfence run` with a command that it may not signal, as under sudo. Only root can start such a command."""

import subprocess

import pytest
from hosts import Network, Process
from nodes import Server
from worker import TARGET

LOST = 118
WITHOUT_RIGHT_TO_KILL = ["setpriv", "--bounding-set=-kill", "--inh-caps=-kill"]
AS_OTHER_USER = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]


def start(server: Server, option: str, script: str) -> Process:
    program = [TARGET / "debug/lockfence", "run", f"--node={server}", "--lock=job", "--grace=100ms", option]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return server.host.spawn([*WITHOUT_RIGHT_TO_KILL, *program, "--", *AS_OTHER_USER, "sh", "-c", script], **pipes)


@pytest.mark.parametrize(
    ("option", "script"),
    [
        pytest.param("--ttl=9s", "echo $$; exec sleep 600 >&- 2>&-", id="at_a_renewal"),
        pytest.param("--ttl=1h", "sleep 600 >&- 2>&- & echo $!; cat", id="at_the_release"),
    ],
)
def test_a_loss_names_the_processes_that_still_run(network: Network, option: str, script: str) -> None:
    server = Server(network.add_host(), network.folder)
    run = start(server, option, script)
    process = int(run.stdout.readline())
    server.ask("LOCK.BREAK", "job")
    said = run.communicate()[0].decode()
    assert run.returncode == LOST
    assert said.endswith(f"these processes still run: {process}\n")
    assert "was stopped" not in said


def test_a_command_that_outlasts_max_hold_is_not_called_stopped(network: Network) -> None:
    server = Server(network.add_host(), network.folder)
    run = start(server, "--max-hold=2s", "exec sleep 10")
    assert run.communicate()[0].decode().endswith("(--max-hold): the command could not be stopped\n")
    assert run.returncode == LOST
