"""The steps of monitoring.md, with the packaged files, a real exporter and a real Prometheus."""

import json
import os
import re
import signal
import sys
from contextlib import contextmanager
from subprocess import PIPE
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest
from support import MODULE, WAIT_SECONDS, documented, free_port, redis_server, running, sh, wait_for

PAGE = "monitoring.md"

WORKER = """
import sys, redis

client = redis.Redis.from_url(sys.argv[1])
token = client.execute_command("LOCK.ACQUIRE", "lock:{report}", "worker-7/9f3c51d0", 1000)
print("locked", flush=True)
input()
client.execute_command("FENCE.WRITE", "lock:{report}", token, "{report}:state", "late")
"""


def get(address, path):
    with build_opener(ProxyHandler({})).open(f"http://{address}{path}", timeout=WAIT_SECONDS) as reply:
        return reply.read().decode()


@contextmanager
def exporter(usr, server):
    address = f"127.0.0.1:{free_port()}"
    command = documented("prometheus-redis-exporter", PAGE).replace("6379", str(server.port)).replace("/usr", str(usr))
    with running(*command.split(), "-web.listen-address", address):
        yield address


def exported(usr, server):
    with exporter(usr, server) as address:
        metrics = wait_for(lambda: get(address, "/metrics"))
    assert "\nredis_up 1\n" in metrics
    return {key: float(value) for key, value in re.findall(r'redis_script_values{.*key="(\w+)"} (.+)', metrics)}


@pytest.fixture
def query(usr, server, tmp_path):
    """Asks a Prometheus that watches `server`, and returns the values."""
    address = f"127.0.0.1:{free_port()}"

    def query(expression):
        reply = json.loads(get(address, "/api/v1/query?" + urlencode({"query": expression})))
        return [float(series["value"][1]) for series in reply["data"]["result"]]

    with exporter(usr, server) as target:
        settings = documented("rule_files", PAGE).replace("127.0.0.1:9121", target).replace("/usr", str(usr))
        settings = settings.replace(": 30s", ": 1s")
        (tmp_path / "prometheus.yml").write_text(settings + "\nglobal: {scrape_interval: 1s, evaluation_interval: 1s}")
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
        with running("prometheus", *options, cwd=tmp_path):
            wait_for(lambda: query("lockfence_wait_ms_bucket"))
            yield query


def test_every_number_is_exported_and_the_rules_use_no_other(usr, server):
    token = server.client.execute_command("LOCK.ACQUIRE", "lock", "alice/1", 600_000)
    values = exported(usr, server)
    texts = {"lockfence_version", "lockfence_replica_wait_state"}
    assert set(values) == set(server.client.info("lockfence")) - texts | {"lockfence_loaded", "lockfence_link_down"}
    assert values["lockfence_loaded"] == values["lockfence_held_locks"] == 1
    assert values["lockfence_highest_token"] == token
    assert set(re.findall(r'key="(\w+)"', (usr / "share/lockfence/rules.yml").read_text())) <= set(values)


def test_a_server_without_the_module_says_so(usr, tmp_path):
    with redis_server(tmp_path) as server:
        assert exported(usr, server) == {"lockfence_loaded": 0, "lockfence_link_down": 0}


def test_the_exporter_logs_in_with_the_password_from_its_environment(usr, server, monkeypatch):
    server.client.config_set("requirepass", "secret")
    monkeypatch.setenv("REDIS_PASSWORD", "secret")
    assert exported(usr, server)["lockfence_loaded"] == 1


def test_the_script_runs_on_a_full_replica_with_the_documented_permissions(usr, server, tmp_path, monkeypatch):
    monkeypatch.setenv("REDIS_USER", "exporter")
    monkeypatch.setenv("REDIS_PASSWORD", "secret")
    with redis_server(tmp_path) as primary:
        server.client.replicaof("127.0.0.1", primary.port)
        server.client.config_set("maxmemory", 1)
        server.client.execute_command("ACL SETUSER", "exporter", "on", ">secret", "+eval", "+info")
        assert exported(usr, server)["lockfence_loaded"] == 1


def test_a_frozen_worker_is_fenced_fires_the_alert_and_is_named_in_the_log(usr, server, query):
    firing = 'ALERTS{alertstate="firing", alertname=~"LockfenceWritesFenced|LockfenceLeasesExpired"}'
    assert query(firing) == []

    with running(sys.executable, "-c", WORKER, server.url, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as worker:
        assert worker.stdout.readline() == "locked\n"
        worker.send_signal(signal.SIGSTOP)
        sh(f"bin/lockfence --node {server.url} run --lock 'lock:{{report}}' -- true", usr)
        worker.send_signal(signal.SIGCONT)
        assert "FENCED" in worker.communicate("\n", WAIT_SECONDS)[1]

    wait_for(lambda: query(firing) == [1, 1])
    assert re.search(r"fenced.*worker-7", sh(f"bin/lockfence --node {server.url} log", usr))


def test_a_server_that_is_down_starts_the_alert_for_missing_metrics(server, query):
    missing = 'ALERTS{alertname="LockfenceMetricsMissing", instance!=""}'
    assert query(missing) == []
    os.kill(server.pid, signal.SIGKILL)
    wait_for(lambda: query(missing) == [1])


@pytest.mark.parametrize("stale_reads", ["yes", "no"])
def test_an_outdated_password_starts_the_alert_for_a_disconnected_replica(usr, server, query, tmp_path, stale_reads):
    disconnected = 'ALERTS{alertname="LockfenceReplicaDisconnected"}'
    assert query(disconnected) == []
    with redis_server(tmp_path, usr / MODULE) as primary:
        primary.client.config_set("repl-diskless-sync-delay", 0, "requirepass", "new")
        server.client.config_set("masterauth", "outdated", "replica-serve-stale-data", stale_reads)
        server.client.replicaof("127.0.0.1", primary.port)
        wait_for(lambda: query(disconnected) == [1])

        server.client.config_set("masterauth", "new")
        wait_for(lambda: query('redis_script_values{key="lockfence_link_down"}') == [0] and not query(disconnected))


def test_the_documented_queries_show_grants_waits_and_holds(server, query):
    server.client.execute_command("LOCK.ACQUIRE", "lock", "alice/1", 600_000)
    assert server.client.execute_command("LOCK.ACQUIRE", "lock", "bob/1", 1000, "WAIT", 200) is None
    server.client.execute_command("LOCK.RELEASE", "lock", "alice/1")

    waits = documented("histogram_quantile", PAGE)
    wait_for(lambda: query(documented("rate", PAGE) + " > 0"))
    wait_for(lambda: query(waits + " > 100"))
    wait_for(lambda: query(waits.replace("wait", "hold") + " > 100"))
