"""A worker that holds its locks with `lockfence run`: program.py path-of-lockfence topology host:port…"""

import json
import subprocess
import sys

HELD = 117


def node_options(topology: str, servers: list[str]) -> list[str]:
    urls = {
        "sentinel": [f"redis+sentinel://{','.join(servers)}/main"],
        "cluster": [f"redis+cluster://{','.join(servers)}"],
    }
    return [f"--node={url}" for url in urls.get(topology, servers)]


class Worker:
    def __init__(self, program: str, topology: str, *servers: str) -> None:
        # The program gives up a silent lease early by its grace time, and the libraries do not.
        self.command = [program, "run", "--name=program", "--grace=100ms", *node_options(topology, list(servers))]

    def acquire(self, name: str, **times: int) -> dict[str, object]:
        options = [f"--{option.replace('_', '-')}={ms}ms" for option, ms in times.items()]
        job = ["sh", "-c", 'echo "$LOCKFENCE_TOKEN" && exec cat']
        self.run = subprocess.Popen(
            [*self.command, f"--lock={name}", *options, "--", *job], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        if token := self.run.stdout.readline():
            return {"result": int(token)}
        self.run.communicate()
        return {"error": f"{'LockHeld' if self.run.returncode == HELD else 'Error'}: exit code {self.run.returncode}"}

    def release(self) -> dict[str, object]:
        self.run.communicate()
        return {"error": f"Error: exit code {self.run.returncode}"} if self.run.returncode else {}

    def lost(self) -> dict[str, object]:
        return {"result": self.run.poll() is not None}


if __name__ == "__main__":
    worker = Worker(*sys.argv[1:])
    for line in sys.stdin:
        request, arguments = json.loads(line)
        print(json.dumps(getattr(worker, request)(**arguments)), flush=True)
