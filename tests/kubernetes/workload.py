"""The pod with a release's workers, and the checks of what they have printed."""

import itertools
import logging
import shutil
import sysconfig
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import yaml
from cluster import HERE, ROOT, Cluster, image, until
from pages import TLS_PAGE, blocks
from release import PODS, Release

LEADERS = "program", "library"
LOCKS = *LEADERS, "writer"


class Hold(NamedTuple):
    time: float
    token: int
    rival: str


def prepare_workers(cluster: Cluster) -> None:
    shutil.copytree(sysconfig.get_path("purelib"), cluster.home / "worker")
    shutil.copytree(ROOT / "clients/python/lockfence", cluster.home / "worker/lockfence")
    shutil.copy(HERE / "worker.py", cluster.home / "worker")
    # The servers' namespace forbids a volume from the host.
    cluster.sh("kubectl create namespace workers")
    cluster.sh("kubectl wait --namespace workers --for create serviceaccount/default")


class Workload:
    def __init__(self, release: Release, password_secret: str = "") -> None:
        self.release, self.cluster = release, release.cluster
        self.name = f"{self.cluster.namespace}-{release.name}"
        metadata = {"name": self.name, "namespace": "workers", "labels": {"servers": self.cluster.namespace}}
        password, address = release.printed_env()
        assert password["valueFrom"]["secretKeyRef"]["name"] == (password_secret or f"{release.name}-passwords")
        password["valueFrom"]["secretKeyRef"]["name"] = self.name
        container = {
            "name": "worker",
            "image": image("redis-7.0"),
            "command": ["python3", "/worker/worker.py", str(release.ttl)],
            "env": [password, address],
            "volumeMounts": [{"name": "code", "mountPath": "/worker", "readOnly": True}],
        }
        spec = {
            "nodeName": "node4",
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "containers": [container],
            "volumes": [{"name": "code", "hostPath": {"path": str(self.cluster.home / "worker")}}],
        }
        secret = {"metadata": metadata, "stringData": release.passwords(password_secret)}
        if release.tls:
            secret["stringData"]["ca.crt"] = self.cluster.sh("cat ca.crt")
            (example,) = blocks("Connect your workers", "yaml", TLS_PAGE)
            additions = yaml.safe_load(example.replace("lockfence-tls", self.name))
            spec["volumes"] += additions["volumes"]
            container["volumeMounts"] += additions["containers"][0]["volumeMounts"]
        self.cluster.create(
            {"apiVersion": "v1", "kind": "Secret", **secret},
            {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec},
        )
        self.cluster.sh(f"kubectl wait --namespace workers --for condition=Ready pod/{self.name} --timeout 2m")
        self.wait_for_work()

    def stop(self) -> None:
        self.cluster.sh(f"kubectl delete --namespace workers pod/{self.name} secret/{self.name}")

    def sh(self, script: str) -> str:
        return self.cluster.sh(f"kubectl exec -i --namespace workers {self.name} -- bash -e", script)

    def python(self, program: str) -> str:
        return self.cluster.sh(f"kubectl exec -i --namespace workers {self.name} -- env -C /worker python3", program)

    @contextmanager
    def promises(self, leaders_stay: bool = True) -> Iterator[None]:
        start = time.time()
        yield
        self.release.wait_until_ready()
        self.check(start, leaders_stay)

    def printed(self, kind: str) -> list[list[str]]:
        log = self.cluster.sh(f"kubectl logs --namespace workers {self.name}")
        assert "Exception in thread" not in log, log[log.find("Exception in thread") :][:4000]
        return [line.split()[1:] for line in log.splitlines() if line.startswith(f"{kind} ")]

    def holds(self) -> dict[str, list[Hold]]:
        found = {lock: [] for lock in LOCKS}
        for moment, lock, token, rival in self.printed("holds"):
            found[lock].append(Hold(float(moment), int(token), rival))
        return {lock: sorted(holds) for lock, holds in found.items()}

    def wait_for_work(self) -> None:
        now = time.time()
        until(
            f"each lock of {self.release.name} has a holder",
            lambda: all(holds and holds[-1].time > now for holds in self.holds().values()),
            180,
        )

    def check(self, start: float, leaders_stay: bool = True) -> None:
        self.wait_for_work()
        name = self.name
        for lock, holds in self.holds().items():
            pairs = list(itertools.pairwise(holds))
            for earlier, later in pairs:
                is_same = (earlier.token, earlier.rival) == (later.token, later.rival)
                assert is_same or earlier.token < later.token, f"{name}: {lock} has a second holder or a lower token"
            recent = [(earlier, later) for earlier, later in pairs if later.time > start]
            if lock not in LEADERS:
                logging.info("%s: the longest pause was %.0f s", name, max(b.time - a.time for a, b in recent))
            elif leaders_stay:
                assert all(a.token == b.token for a, b in recent), f"{name}: the {lock}'s leader has lost its lock"
        if self.release.is_safe:
            self.check_writes()

    def check_writes(self) -> None:
        written = {token for (token,) in self.printed("wrote")}
        assert written
        for n in PODS:
            lost = written - set(self.release.ask(n, "LRANGE {log}:tokens 0 -1").split())
            assert not lost, f"{self.release.name}-{n} has lost {len(lost)} of {len(written)} writes"
