"""The steps of monitoring.md, with the packaged files, a real exporter and a real Prometheus."""

import os
import re
import signal
import sys
from subprocess import PIPE

import pytest
from scraping import PAGE, documented_permissions, exported, watching
from support import MODULE, WAIT_SECONDS, documented, redis_server, running, sh, wait_for

OF_THE_SCRIPT = {"lockfence_loaded", "lockfence_link_down", "lockfence_top_readable", "lockfence_named_stuck_ms"}

WORKER = """
import sys, redis

client = redis.Redis.from_url(sys.argv[1])
token = client.execute_command("LOCK.ACQUIRE", "lock:{report}", "worker-7/9f3c51d0", 1000)
print("locked", flush=True)
input()
client.execute_command("FENCE.WRITE", "lock:{report}", token, "{report}:state", "late")
"""


@pytest.fixture
def query(usr, server, tmp_path):
    """Asks a Prometheus that watches `server`, and returns the values."""
    with watching(usr, server, tmp_path) as prometheus:
        yield prometheus.values


def test_every_number_is_exported_and_the_rules_use_no_other(usr, server):
    token = server.client.execute_command("LOCK.ACQUIRE", "lock", "alice/1", 600_000)
    values = exported(usr, server)
    texts = {"lockfence_version", "lockfence_replica_wait_state"}
    assert set(values) == set(server.client.info("lockfence")) - texts | OF_THE_SCRIPT
    assert values["lockfence_loaded"] == values["lockfence_held_locks"] == 1
    assert values["lockfence_highest_token"] == token
    assert set(re.findall(r'key="(\w+)"', (usr / "share/lockfence/rules.yml").read_text())) <= set(values)


def test_a_server_without_the_module_says_so(usr, tmp_path):
    with redis_server(tmp_path) as server:
        assert exported(usr, server) == dict.fromkeys(OF_THE_SCRIPT, 0)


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
        server.client.execute_command("ACL SETUSER", "exporter", "on", ">secret", *documented_permissions())
        values = exported(usr, server)
    assert values["lockfence_loaded"] == values["lockfence_top_readable"] == 1


def test_a_user_without_lock_top_gets_the_other_metrics_and_causes_no_errors(usr, server, monkeypatch):
    monkeypatch.setenv("REDIS_USER", "exporter")
    monkeypatch.setenv("REDIS_PASSWORD", "secret")
    server.client.execute_command("ACL SETUSER", "exporter", "on", ">secret", "+eval", "+info")
    values = exported(usr, server)
    assert (values["lockfence_loaded"], values["lockfence_top_readable"]) == (1, 0)
    assert [entry for entry in server.client.acl_log(100) if entry["context"] == "lua"] == []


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
