"""A real Kubernetes. As a program, this starts one, and opens a shell with helm and kubectl.

All of it runs in a user namespace whose root is an unprivileged user, and in a network namespace without a route
outward. So it can change no cgroup, kernel setting or interface of the machine, and can pull no image.
"""

import copy
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
FOLDER = Path(os.environ["LOCKFENCE_KUBERNETES_DIR"])
TODAY, RELEASED = os.environ["COMMIT"], os.environ["RELEASED"]
# Both charts run with the image of the last release, which saves a build.
RELEASED_CHARTS = {"1.5.0": "e82e490", "previous": RELEASED}
NODES = "node1", "node2", "node3"
FIRST_USER = 200_000


def image(server: str, commit: str = TODAY) -> str:
    return f"lockfence.invalid/{server}:{commit}"


def until(what: str, holds: Callable[[], object], seconds: float = 600, pause: float = 3) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"waited {seconds} s until {what}"
        time.sleep(pause)


class Cluster:
    def __init__(self, name: str) -> None:
        self.home = FOLDER / name
        self.namespace, self.cwd = "default", self.home
        self.env = {
            "FOLDER": str(FOLDER),
            "HOME": str(self.home),
            "KUBECONFIG": str(self.home / "kubeconfig"),
            "LANG": "C.UTF-8",
            "PATH": f"{FOLDER}/tools/bin:{FOLDER}/containerd/usr/bin:/usr/sbin:/usr/bin",
        }

    def inside(self, *words: str) -> list[str]:
        first = (self.home / "pid").read_text().strip()
        return ["nsenter", "--target", first, "--user", "--net", "--mount", "--pid", f"--wdns={self.cwd}", *words]

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = self.inside("bash", "-euo", "pipefail", "-c", script)
        return subprocess.run(command, env=self.env, input=stdin, capture_output=True, text=True, timeout=1200)

    def sh(self, script: str, stdin: str = "") -> str:
        result = self.attempt(script, stdin)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def create(self, *objects: dict[str, Any]) -> None:
        self.sh("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    @contextmanager
    def running(self, *commits: str) -> Iterator["Cluster"]:
        self._fill_home(commits)
        # The shell waits until its namespace has users, and then gives up the machine's root.
        boot = (
            "read -r && exec setpriv --reuid 0 --regid 0 --clear-groups --inh-caps=-all --pdeathsig KILL "
            "unshare --net --mount --uts --ipc --pid --mount-proc --fork --kill-child "
            "./control-plane &>control-plane.log"
        )
        command = ["unshare", "--user", "--keep-caps", "bash", "-c", boot]
        with subprocess.Popen(command, cwd=self.home, env=self.env, stdin=subprocess.PIPE, bufsize=0) as process:
            try:
                proc = Path(f"/proc/{process.pid}")
                until("there is a user namespace", lambda: not (proc / "uid_map").read_text(), 30, 0.1)
                for name in "uid_map", "gid_map":
                    (proc / name).write_text(f"0 {FIRST_USER} 65536")
                process.stdin.write(b"\n")
                children = proc / f"task/{process.pid}/children"
                until("the control plane starts", children.read_text, 30, 0.1)
                (self.home / "pid").write_text(children.read_text())
                until("all nodes are ready", lambda: self.attempt("kubectl get nodes").stdout.count(" Ready ") == 4)
                self._add_volumes()
                self.sh("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
                yield self
            finally:
                process.kill()

    @contextmanager
    def in_namespace(self, name: str) -> Iterator["Cluster"]:
        """The same cluster, with a namespace and a folder of its own. The folder keeps the pods' last logs."""
        view = copy.copy(self)
        view.namespace, view.cwd = name, self.home / name
        view.env = self.env | {"KUBECONFIG": str(view.cwd / "kubeconfig")}
        self.sh(f"mkdir {name}; cp -r kubeconfig packaging released {name}")
        view.sh(f"""
            kubectl config set-context --current --namespace {name}
            kubectl create namespace {name}
            kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted
        """)
        try:
            yield view
        finally:
            view.sh(f"""
                exec &>pods.log
                kubectl get pods,services -o wide
                kubectl events
                kubectl logs -l app.kubernetes.io/name --all-containers --prefix --tail 300 --ignore-errors || true
                kubectl delete --namespace workers pods -l servers={name} --wait=false
                kubectl delete namespace {name} --wait=false
            """)

    def _fill_home(self, commits: tuple[str, ...]) -> None:
        """The cluster's root may have no access to the clone, so it gets copies."""
        shutil.rmtree(self.home, ignore_errors=True)
        shutil.copytree(ROOT / "packaging/helm", self.home / "packaging/helm")
        for version, commit in RELEASED_CHARTS.items():
            archive = ["git", "archive", f"--prefix=released/{version}/", f"{commit}:packaging/helm"]
            subprocess.run(["tar", "-x"], input=subprocess.check_output(archive, cwd=ROOT), cwd=self.home, check=True)
        for script in "control-plane", "node":
            shutil.copy(HERE / script, self.home)
        (self.home / "archives").write_text("".join(f"{FOLDER}/images/{commit}.tar\n" for commit in set(commits)))
        for path in self.home, *self.home.rglob("*"):
            os.chown(path, FIRST_USER, FIRST_USER)

    def _add_volumes(self) -> None:
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": True,  # a claim may ask for more, but no volume grows
        }
        disks = [(node, disk.name) for node in NODES for disk in (self.home / node / "volumes").iterdir()]
        self.create(storage_class, *(local_volume(*disk) for disk in disks))

    @contextmanager
    def without_power(self, node: str) -> Iterator[None]:
        # The link goes first, so that no peer sees its connections close.
        self.sh(f"ip link set {node} down; kill -KILL $(<{node}.pid)")
        yield
        self.sh(f"ip link set {node} up; setsid --fork ./node {node[-1]} &>>{node}.log")

    @contextmanager
    def without_dns(self) -> Iterator[None]:
        self.sh("kill -STOP $(<coredns.pid)")
        yield
        self.sh("kill -CONT $(<coredns.pid)")

    @contextmanager
    def without_dns_cache(self) -> Iterator[None]:
        self.sh("sed -i.cached '/^ *cache /d; s/ttl 30/ttl 0/' Corefile; kill -USR1 $(<coredns.pid)")
        until("DNS has no cache", lambda: "Reloading complete" in (self.home / "coredns.log").read_text(), 60)
        yield
        self.sh("mv Corefile.cached Corefile; kill -USR1 $(<coredns.pid)")


def local_volume(node: str, name: str) -> dict[str, Any]:
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"{node}-{name}"},
        "spec": {
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": f"/srv/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }


if __name__ == "__main__":
    with Cluster("shell").running(TODAY) as cluster:
        print(f"The cluster ends with this shell. Its nodes have the image {image('redis-8.8')}", flush=True)
        sys.exit(subprocess.call(cluster.inside("bash", *sys.argv[1:]), env=cluster.env))
