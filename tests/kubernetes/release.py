"""An installation of the chart, as helm and kubectl show it."""

import base64
import json
import re
import shlex
from dataclasses import dataclass
from typing import Any

import pytest
import yaml
from cluster import TODAY, Cluster, image, until

PODS = range(3)


@dataclass
class Release:
    cluster: Cluster
    name: str
    setup: str
    server: str
    chart: str = "packaging/helm"
    tls: bool = False

    @property
    def is_safe(self) -> bool:
        return self.setup == "safe"

    @property
    def ttl(self) -> int:
        """What the page asks for."""
        return 60 if self.is_safe else 30

    @property
    def selector(self) -> str:
        return f"-l app.kubernetes.io/instance={self.name}"

    @property
    def ports(self) -> list[int]:
        return [6379, 26379] if self.is_safe else [6379]

    @property
    def tls_option(self) -> str:
        return "--tls" if self.tls else ""

    def values(self, commit: str = TODAY) -> dict[str, Any]:
        return {
            "image": image(self.server, commit),
            "setup": self.setup,
            "longestTtlSeconds": self.ttl,
            "workerKeys": ["{log}:*"],
            "workerCommands": ["rpush"],
            "config": {"rdb-key-save-delay": 10_000},
            **({"tlsSecret": "lockfence-tls"} if self.tls else {}),
        }

    def install(self, commit: str = TODAY, options: str = "") -> None:
        self.cluster.sh(f"helm install {self.name} {self.chart} --values - {options}", json.dumps(self.values(commit)))

    def uninstall(self) -> None:
        self.cluster.sh(f"helm uninstall {self.name}")

    def upgrade(self, options: str) -> None:
        self.cluster.sh(f"helm upgrade {self.name} {self.chart} --reuse-values {options}")

    def restart(self) -> None:
        self.cluster.sh(f"kubectl rollout restart statefulset/{self.name}")

    def pods(self) -> list[dict[str, Any]]:
        return json.loads(self.cluster.sh(f"kubectl get pods {self.selector} -o json"))["items"]

    def pod_on(self, node: str) -> int:
        return [pod["spec"]["nodeName"] for pod in self.pods()].index(node)

    def exec(self, n: int, command: str, container: str = "server") -> str:
        return self.cluster.sh(f"kubectl exec {self.name}-{n} -c {container} -- bash -ec {shlex.quote(command)}")

    def _cli(self, command: str) -> str:
        return f"{self.server.partition('-')[0]}-cli {self.tls_option} -e {command}"

    def ask(self, n: int, command: str) -> str:
        return self.exec(n, self._cli(command))

    def set_on_sentinels(self, setting: str) -> None:
        """This also works while a pod's server is down."""
        for n in PODS:
            self.exec(n, self._cli(f"-p 26379 SENTINEL SET mymaster {setting}"), "sentinel")

    def printed_env(self) -> list[dict[str, Any]]:
        return yaml.safe_load(self.cluster.sh(f"helm get notes {self.name}").split("\n\n")[1])["env"]

    def printed_parts(self) -> dict[str, Any]:
        return yaml.safe_load(self.cluster.sh(f"helm get notes {self.name}").split("\n\n")[3])

    def wait_for_log(self, n: int, text: str, container: str = "server") -> None:
        logs = f"kubectl logs {self.name}-{n} -c {container}"
        until(f"{self.name}-{n} logs {text}", lambda: text in self.cluster.attempt(logs).stdout, 300)

    def check_that_locks_work(self) -> None:
        assert self.exec(0, "lockfence run --lock lock:first --wait 60 -- echo locked") == "locked"

    def passwords(self, name: str = "") -> dict[str, str]:
        name = name or f"{self.name}-passwords"
        secret = json.loads(self.cluster.sh(f"kubectl get secret {name} -o json"))
        return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}

    def primary(self) -> int:
        """In a quorum, that is pod 0."""
        return next(n for n in PODS if self.ask(n, "ROLE").startswith("master"))

    def make_primary(self, n: int) -> None:
        if not self.is_safe or self.primary() == n:
            return
        self.ask(n, "CONFIG SET replica-priority 1")
        until("Sentinel sees that", lambda: "priority\n1\n" in self.ask(0, "-p 26379 SENTINEL REPLICAS mymaster"), 60)
        sentinels = ",".join(f"{self.name}-{each}" for each in PODS)
        failover = f"lockfence-maintain failover {self.tls_option} --sentinels {sentinels}"
        self.exec(n, f"SENTINEL_AUTH=$REDISCLI_AUTH {failover}")
        self.ask(n, "CONFIG SET replica-priority 100")
        assert self.primary() == n

    def freeze_primary(self) -> None:
        """It answers nobody for long enough to allow a tied vote. In the safe setup, it must return as a replica."""
        old = self.primary()
        self.ask(old, "CLIENT PAUSE 40000 ALL")
        self.ask(old, "PING || true")  # waits for the end of the pause, when a sentinel may close the connection
        if self.is_safe:
            ready = f"lockfence-maintain ready {self.tls_option} || true"
            until("the old primary has caught up", lambda: self.exec(old, ready) == "ready", 180)
            assert self.primary() != old

    def slow_down_full_syncs(self, seconds: int) -> None:
        """Each key takes 10 ms to save. Real bulk would take the processor from the cluster."""
        fill = f"for n = 1, {seconds * 100} do redis.call('SET', n, n) end"
        self.ask(self.primary(), f'-n 1 EVAL "{fill}" 0')

    def wait_until_ready(self) -> None:
        self.cluster.sh(f"kubectl rollout status statefulset/{self.name} --timeout 10m")
        until(f"the pods of {self.name} are ready", lambda: sum(map(is_ready, self.pods())) == 3)

    def check_that_sentinels_idle(self) -> None:
        for n in PODS:
            samples = self.ask(n, "-p 26379 -r 2 -i 1 INFO cpu")
            before, after = map(float, re.findall(r"used_cpu_sys:(\S+)", samples))
            assert after - before < 0.08, f"the sentinel of {self.name}-{n} is in a busy loop"

    def check_with_doctor(self) -> None:
        report = self.cluster.sh(f"helm test {self.name} --logs")
        assert "3 servers, no findings" in report, report
        assert "note:" not in report and "not checked" not in report, report


def on(*setups: str) -> pytest.MarkDecorator:
    """Runs a test once for each "<setup> <server> [tls]", beside other tests. See conftest.py."""
    return pytest.mark.parametrize("own", setups, ids=[each.replace(" ", "-") for each in setups])


def is_ready(pod: dict[str, Any]) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
