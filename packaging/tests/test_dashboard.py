"""The dashboard's queries, on a real Prometheus. No test runs Grafana."""

import json
import os
import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from string import Template
from typing import Any

import pytest
import redis
from clocks import HOUR, LONG_TTL_MS, MINUTE, Clock
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard
from scraping import Prometheus, watching
from support import MODULE, ROOT, Server, redis_server, sh, wait_for

SOURCE = ROOT / "packaging/monitoring"

# The tests give $__rate_interval this length, which covers all samples. A rate is then the counter's value per hour.
RATE_SECONDS = HOUR


@dataclass
class Between:
    low: float
    high: float

    def __eq__(self, value: Any) -> bool:
        return self.low * 0.999 <= value <= self.high * 1.001


def test_the_file_is_what_the_sdk_builds_and_reads() -> None:
    text = (SOURCE / "dashboard.json").read_text()
    assert sh('"$PYTHON" dashboard.py', SOURCE, PYTHON=sys.executable) == text
    register_default_plugins()
    assert json.loads(JSONEncoder().encode(Dashboard.from_json(json.loads(text)))) == json.loads(text)


def test_the_manual_lists_the_rows_in_order() -> None:
    panels = json.loads((SOURCE / "dashboard.json").read_text())["panels"]
    section = (ROOT / "docs/monitoring.md").read_text().split("\n## Dashboard")[1].split("\n## ")[0]
    rows = [panel["title"] for panel in panels if panel["type"] == "row"]
    assert re.findall(r"^\| (.*?) \|", section, re.MULTILINE) == ["Row", *rows]


def choose_variables(dashboard: dict[str, Any], prometheus: Prometheus) -> dict[str, str]:
    """Runs each variable's query, and selects its only value."""
    chosen = {"__rate_interval": f"{RATE_SECONDS}s"}
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            query = Template(variable["query"]).substitute(chosen)
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", query).groups()
            [chosen[variable["name"]]] = prometheus.ask(f"label/{label}/values", **{"match[]": selector})
    return chosen


def read_panels(dashboard: dict[str, Any], prometheus: Prometheus, variables: dict[str, str]) -> dict[str, Any]:
    """Each panel's values by their legends, at the time of a scrape, so that Prometheus extrapolates no rate."""
    scraped = prometheus.next_scrape()
    panels: dict[str, Any] = {}
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            lines = panels.setdefault(panel["title"], {})
            legend = Template(re.sub(r"{{(\w+)}}", r"${\1}", target["legendFormat"]))
            for labels, value in prometheus.series(Template(target["expr"]).substitute(variables), time=scraped):
                lines[legend.substitute(labels).removesuffix(f" on {variables['instance']}")] = value
    return panels


def make_load(server: Server, clock: Clock) -> None:
    """Each kind of event occurs a different number of times, so that no panel can pass with another's query."""
    send = server.client.execute_command

    def work_on_the_hot_lock(thread: int) -> None:
        for _ in range(50):
            assert send("LOCK.ACQUIRE", "lock:hot", f"worker/{thread}", LONG_TTL_MS, "WAIT", 0, "WAITED", 2000)
            assert send("LOCK.RELEASE", "lock:hot", f"worker/{thread}")

    lost = [f"lock:lost:{number}" for number in range(20)]
    tokens = [send("LOCK.ACQUIRE", name, "frozen/1", 5 * MINUTE * 1000) for name in lost]
    send("LOCK.ACQUIRE", "lock:old", "alice/1", LONG_TTL_MS)
    clock.advance(20 * MINUTE)

    for name in [*lost, "lock:busy", "lock:awaited"]:
        assert send("LOCK.ACQUIRE", name, "alice/1", LONG_TTL_MS)
    for name, token in zip(lost[:7], tokens, strict=False):
        with pytest.raises(redis.ResponseError, match="FENCED"):
            send("FENCE.WRITE", name, token, "key", "late")

    for _ in range(3):
        server.start_waiting("lock:awaited")
    server.client.config_set("lockfence.max-waiters-per-lock", 3)
    for _ in range(9):
        with pytest.raises(redis.ResponseError, match="QUEUEFULL"):
            send("LOCK.ACQUIRE", "lock:awaited", "bob/1", 1000, "WAIT", 0)
    server.client.config_set("lockfence.max-waiters-per-lock", 100)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(work_on_the_hot_lock, range(8)))
    for _ in range(6):
        assert send("LOCK.ACQUIRE", "lock:busy", "bob/1", 1000, "WAIT", 1, "WAITED", 20_000) is None
    for _ in range(150):
        assert send("LOCK.ACQUIRE", "lock:old", "bob/1", 1000) is None


def pause_locking(primary: Server, replica: Server) -> None:
    primary.client.config_set("lockfence.replica-wait-ms", HOUR * 1000, "repl-diskless-sync-delay", 0)
    replica.client.replicaof("127.0.0.1", primary.port)
    wait_for(lambda: read_info(primary)["replicas_counted"] == 1 and read_info(primary)["replica_wait_state"] == "ok")
    os.kill(replica.pid, signal.SIGKILL)
    wait_for(lambda: read_info(primary)["replicas_missing"] and read_info(primary)["replica_pause_ms"])


def read_info(server: Server) -> dict[str, Any]:
    return {name.removeprefix("lockfence_"): value for name, value in server.client.info("lockfence").items()}


def test_every_panel_shows_the_load(usr: Path, shifted_server: Server, clock: Clock, tmp_path: Path) -> None:
    server = shifted_server
    dashboard = json.loads((usr / "share/lockfence/dashboard.json").read_text())
    with watching(usr, server, tmp_path) as prometheus, redis_server(tmp_path, usr / MODULE) as replica:
        make_load(server, clock)
        pause_locking(server, replica)
        before = read_info(server)
        prometheus.catch_up()
        panels = read_panels(dashboard, prometheus, choose_variables(dashboard, prometheus))
        after = read_info(server)

    def in_info(field: str, divisor: float = 1) -> Between:
        return Between(before[field] / divisor, after[field] / divisor)

    def rate(count: int) -> Between:
        return Between(count / RATE_SECONDS, count / RATE_SECONDS)

    def recent_rate(count: int) -> Between:
        return Between(count / 60, count / 50)

    alerts = "WritesFenced", "LeasesExpired", "HolderHung", "QueueFull"
    waited_ms = panels["Time waited by lock"].pop("lock:awaited (db 0)", 0)
    assert waited_ms <= 3 * after["oldest_wait_ms"]
    assert panels["Longest wait by lock"].pop("lock:awaited (db 0)", 0) <= after["oldest_wait_ms"]
    assert panels == {
        "Servers with the module": {"Servers with the module": 1},
        "Firing alerts": {"Firing alerts": len(alerts)},
        "Paused for": {"Paused for": in_info("replica_pause_ms")},
        "Missing replicas": {"Missing replicas": 1},
        "Incomplete servers": {"Incomplete servers": 0},
        "Servers without lock names": {"Servers without lock names": 0},
        "Alerts": {f"Lockfence{alert}": 1 for alert in alerts},
        "Time paused": {"paused": in_info("replica_pause_ms_total", 1000 * RATE_SECONDS)},
        "Pauses and stalls": {
            "pauses": in_info("replica_pauses_total", RATE_SECONDS),
            "stalls": in_info("stalls_total", RATE_SECONDS),
            "unconfirmed replies": rate(0),
        },
        "Grants": {"grants": rate(443), "handovers": in_info("handovers_total", RATE_SECONDS)},
        "Not granted": {"refusals": rate(150), "timeouts": rate(6), "queue full": rate(9)},
        "Lost locks": {"expired": rate(20), "fenced": rate(7)},
        # 400 waits are in the bucket from 1 to 10 s, and 6 in the one up to 60 s.
        "Wait time": {
            "p50": pytest.approx(1000 + 9000 * 0.5 * 406 / 400),
            "p90": pytest.approx(1000 + 9000 * 0.9 * 406 / 400),
            "p99": pytest.approx(10_000 + 50_000 * (0.99 * 406 - 400) / 6),
            "mean": in_info("wait_ms_sum", 406),
        },
        "Waiters": {"waiters": 3, "contended locks": 1},
        "Oldest wait": {"oldest": in_info("oldest_wait_ms")},
        # 400 holds are short, and 20 are in the bucket from 1 to 10 minutes.
        "Hold time": {
            "p50": Between(0, 10_000),
            "p90": Between(0, 10_000),
            "p99": pytest.approx(60_000 + 540_000 * (0.99 * 420 - 400) / 20),
            "mean": in_info("hold_ms_sum", 420),
        },
        "Held locks": {"held": 23},
        "Long holds that turn clients away": {"lock:old (db 0)": Between(20 * MINUTE * 1000, 22 * MINUTE * 1000)},
        "Time waited by lock": {
            "lock:hot (db 0)": Between(400 * 2000, 400 * 10_000),
            "lock:busy (db 0)": Between(6 * 20_000, 6 * 60_000),
        },
        "Longest wait by lock": {"lock:hot (db 0)": Between(2000, 10_000), "lock:busy (db 0)": Between(20_000, 60_000)},
        "Waits by lock": {"lock:hot (db 0)": recent_rate(400)},
        "Refusals by lock": {"lock:old (db 0)": recent_rate(150)},
    }
