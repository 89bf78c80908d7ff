"""A real Prometheus for a release. This file does the operator's work, and finds the pods for it."""

import itertools
import json
import re
import shlex
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from cluster import FOLDER, Cluster, until

GROUP = "monitoring.coreos.com"
ports = itertools.count(9090)


def define_kinds(cluster: Cluster) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in "PodMonitor", "PrometheusRule":
        plural = f"{kind.lower()}s"
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{GROUP}"},
            "spec": {
                "group": GROUP,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
        cluster.create(definition)


class Prometheus:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.address = cluster, f"127.0.0.1:{next(ports)}"
        (monitor,), (rules,) = self._get("podmonitors"), self._get("prometheusrules")
        (self.endpoint,) = monitor["spec"]["podMetricsEndpoints"]
        self.selector = ",".join(map("=".join, monitor["spec"]["selector"]["matchLabels"].items()))
        relabelings = [
            {re.sub("([A-Z])", r"_\1", key).lower(): value for key, value in each.items()}
            for each in self.endpoint["relabelings"]
        ]
        job = {"job_name": "pods", "file_sd_configs": [{"files": ["targets.json"]}], "relabel_configs": relabelings}
        intervals = {"scrape_interval": "5s", "evaluation_interval": "5s"}
        self._write("rules.yml", rules["spec"])
        self._write("prometheus.yml", {"global": intervals, "rule_files": ["rules.yml"], "scrape_configs": [job]})

    def _get(self, what: str) -> list[dict[str, Any]]:
        return json.loads(self.cluster.sh(f"kubectl get {what} -o json"))["items"]

    def _write(self, name: str, content: object) -> None:
        draft = self.cluster.cwd / "draft"
        draft.write_text(json.dumps(content))
        draft.replace(self.cluster.cwd / name)

    def _targets(self) -> Iterator[dict[str, Any]]:
        for pod in self._get(f"pods -l {self.selector}"):
            labels = {"namespace": self.cluster.namespace, "__meta_kubernetes_pod_name": pod["metadata"]["name"]}
            for port in (port for container in pod["spec"]["containers"] for port in container.get("ports", [])):
                if port["name"] == self.endpoint["port"] and "podIP" in pod["status"]:
                    yield {"targets": [f"{pod['status']['podIP']}:{port['containerPort']}"], "labels": labels}

    def _follow_pods(self, ended: threading.Event) -> None:
        while not ended.wait(5):
            self._write("targets.json", list(self._targets()))

    @contextmanager
    def running(self) -> Iterator["Prometheus"]:
        options = f"--config.file prometheus.yml --storage.tsdb.path samples --web.listen-address {self.address}"
        pid = self.cluster.sh(f"{FOLDER}/prometheus/usr/bin/prometheus {options} &>prometheus.log & echo $!")
        ended = threading.Event()
        with ThreadPoolExecutor() as pool:
            following = pool.submit(self._follow_pods, ended)
            try:
                until("Prometheus runs", lambda: self.cluster.attempt(self._command("up")).returncode == 0, 120)
                yield self
            finally:
                ended.set()
                self.cluster.sh(f"kill {pid}")
                following.result()

    def _command(self, query: str) -> str:
        return f"{FOLDER}/prometheus/usr/bin/promtool query instant -o json http://{self.address} {shlex.quote(query)}"

    def series(self, query: str) -> list[dict[str, str]]:
        return [each["metric"] for each in json.loads(self.cluster.sh(self._command(query)))]

    def alerts(self, query: str = 'last_over_time(ALERTS{alertstate="firing"}[1h])') -> set[tuple[str, str]]:
        """By default, all that have ever fired."""
        return {(each["alertname"], each.get("instance", "")) for each in self.series(query)}
