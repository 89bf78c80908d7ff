"""A real exporter and a real Prometheus, set up as monitoring.md says."""

import json
import re
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

from support import ROOT, WAIT_SECONDS, Server, documented, free_port, running, wait_for

PAGE = "monitoring.md"


def get(address: str, path: str) -> str:
    with build_opener(ProxyHandler({})).open(f"http://{address}{path}", timeout=WAIT_SECONDS) as reply:
        return reply.read().decode()


def documented_permissions() -> list[str]:
    [row] = re.findall(r"^\| the exporter script .*", (ROOT / "docs/permissions.md").read_text(), re.MULTILINE)
    return " ".join(re.findall(r"`([+%].*?)`", row)).split()


@contextmanager
def exporter(usr: Path, server: Server) -> Iterator[str]:
    address = f"127.0.0.1:{free_port()}"
    command = documented("prometheus-redis-exporter", PAGE).replace("6379", str(server.port)).replace("/usr", str(usr))
    with running(*command.split(), "-web.listen-address", address):
        yield address


def exported(usr: Path, server: Server) -> dict[str, float]:
    """The script's keys and values in one scrape."""
    with exporter(usr, server) as address:
        metrics = wait_for(lambda: get(address, "/metrics"))
    assert "\nredis_up 1\n" in metrics
    lines = re.findall(r'^redis_script_values{.*?key=(".*")} (.+)', metrics, re.MULTILINE)
    return {json.loads(key): float(value) for key, value in lines}


@dataclass
class Prometheus:
    address: str

    def ask(self, endpoint: str, **parameters: object) -> Any:
        return json.loads(get(self.address, f"/api/v1/{endpoint}?{urlencode(parameters)}"))["data"]

    def series(self, expression: str, **parameters: object) -> list[tuple[dict[str, str], float]]:
        result = self.ask("query", query=expression, **parameters)["result"]
        return [(each["metric"], float(each["value"][1])) for each in result]

    def values(self, expression: str) -> list[float]:
        return [value for _, value in self.series(expression)]

    def next_scrape(self) -> float:
        """Waits for a new scrape, and returns its time."""
        return self._wait_for_new(lambda: self.values("timestamp(up)")[0])

    def catch_up(self) -> None:
        """Waits until a new scrape has passed through the recording rules, and then through the alerts."""
        self.next_scrape()
        for group in ("lockfence-histograms", "lockfence-locks", "lockfence-alerts"):
            self._wait_for_new(lambda group=group: self._last_evaluation(group))

    def _last_evaluation(self, name: str) -> float:
        [group] = (group for group in self.ask("rules")["groups"] if group["name"] == name)
        return datetime.fromisoformat(group["lastEvaluation"]).timestamp()

    @staticmethod
    def _wait_for_new(last_start: Callable[[], float]) -> float:
        now = time.time()
        wait_for(lambda: last_start() > now)
        return last_start()


@contextmanager
def watching(usr: Path, server: Server, folder: Path, more_of_the_job: str = "") -> Iterator[Prometheus]:
    prometheus = Prometheus(f"127.0.0.1:{free_port()}")
    with exporter(usr, server) as target:
        settings = documented("rule_files", PAGE).replace("127.0.0.1:9121", target).replace("/usr", str(usr))
        parts = [
            settings.replace(": 30s", ": 1s"),
            textwrap.indent(more_of_the_job, "    "),
            "global: {scrape_interval: 1s, evaluation_interval: 1s}",
        ]
        (folder / "prometheus.yml").write_text("\n".join(parts))
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        with running("prometheus", *options, f"--web.listen-address={prometheus.address}", cwd=folder):
            wait_for(lambda: prometheus.values("lockfence_wait_ms_bucket"))
            yield prometheus
