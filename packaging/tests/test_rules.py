"""When each alert fires, by promtool's simulated clock."""

import json
import re

import pytest
from support import ROOT, sh

RULES = ROOT / "packaging/monitoring/rules.yml"

# A value each minute, in promtool's notation: "3x9" is 3 and nine more of it. The alerts are read after 10 minutes.
HEALTHY = {
    "loaded": "1x10",
    "fenced_total": "3x10",
    "expired_total": "3x10",
    "oldest_wait_ms": "0x10",
    "named_stuck_ms": "0x10",
    "waiters": "80x10",
    "max_waiters": "100x10",
    "queue_full_total": "3x10",
    "evictable": "0x10",
    "aof_at_risk": "0x10",
    "unrecorded_leases_total": "3x10",
    "tokens_ahead_ms": "40000x10",
    "unapplied_changes": "0x10",
    "replica_wait_ms": "15000x10",
    "replica_pause_ms": "0x10",
    "replies_unconfirmed_total": "3x10",
    "replicas_counted": "2x10",
    "link_down": "0x10",
    "slow_replicas": "0x10",
    "stalling": "0x10",
}
FAULTS = {
    "LockfenceWritesFenced": {"fenced_total": "0x9 1"},
    "LockfenceLeasesExpired": {"expired_total": "7x8 0 1"},
    "LockfenceHolderHung": {"lock_held_ms:0:lock:nightly": "_x8 86400000x1"},
    "LockfenceLockStuck": {"oldest_wait_ms": "360000+60000x10"},
    "LockfenceTooManyWaiters": {"waiters": "81x10"},
    "LockfenceQueueFull": {"queue_full_total": "3x9 4"},
    "LockfenceLocksEvictable": {"evictable": "1x10"},
    "LockfenceAofAtRisk": {"aof_at_risk": "1x10"},
    "LockfenceLeasesUnrecorded": {"unrecorded_leases_total": "3x9 4"},
    "LockfenceTokensAhead": {"tokens_ahead_ms": "3600000x10"},
    "LockfenceIncomplete": {"unapplied_changes": "0x9 1"},
    "LockfenceReplicaMissing": {"replica_pause_ms": "0x9 40000"},
    "LockfenceReplicaDisconnected": {"link_down": "1x10", "replicas_counted": "0x10"},
    "LockfenceReplicaSlow": {"slow_replicas": "0x9 1"},
    "LockfencePrimarySlow": {"stalling": "0x9 1"},
    "LockfenceRepliesUnconfirmed": {"replies_unconfirmed_total": "3+1x10"},
    "LockfenceModuleMissing": {"loaded": "0x10"},
    "LockfenceMetricsMissing": {"loaded": "1x5 stale"},
}
HARMLESS = {
    "restart": {"fenced_total": "3x7 stale 0 0", "loaded": "1x7 stale 1 1"},
    "fenced long ago": {"fenced_total": "0 1x9"},
    "one pause for a replica": {"replica_pause_ms": "0x9 16000"},
    "a planned failover, and one back": {"replies_unconfirmed_total": "0x4 200x3 400x1"},
    "slow servers that have recovered": {"slow_replicas": "1x9 0", "stalling": "1x9 0"},
    "stalls on a server that counts no replicas": {"stalling": "1x10", "replicas_counted": "0x10"},
    "a long wait that has ended": {"oldest_wait_ms": "600000+60000x9 0"},
    "a busy lock whose queue moves": {"oldest_wait_ms": "120000x10"},
    "a job that turns a late host away": {"lock_held_ms:0:lock:nightly": "300000x10"},
    "a standby for an excluded lock": {"oldest_wait_ms": "3600000x10", "named_stuck_ms": "3600000x10"},
    "short burst": {"waiters": "0x9 100"},
    "a shard with one replica": {"replicas_counted": "1x10"},
    "a rolling update with long full syncs": {"link_down": "1x8 0 1", "replicas_counted": "0x8 1 0"},
}


def assert_firing(folder, servers, expected, labels="alertname, instance"):
    series = [
        {"series": f'redis_script_values{{instance="{instance}", key="lockfence_{key}"}}', "values": values}
        for instance, fields in servers.items()
        for key, values in fields.items()
    ]
    check = {
        "expr": f'count by ({labels}) (ALERTS{{alertstate="firing"}})',
        "eval_time": "10m",
        "exp_samples": [{"labels": alert, "value": 1} for alert in expected],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    order = ["lockfence-locks", "lockfence-histograms", "lockfence-alerts"]
    (folder / "test.yml").write_text(
        json.dumps({"rule_files": [str(RULES)], "group_eval_order": order, "tests": [test]})
    )
    assert "SUCCESS" in sh("promtool test rules test.yml", folder)


@pytest.mark.parametrize("alert", FAULTS)
def test_a_fault_fires_its_alert_alone(alert, tmp_path):
    servers = {"good": HEALTHY, "bad": HEALTHY | FAULTS[alert]}
    assert_firing(tmp_path, servers, [f'{{alertname="{alert}", instance="bad"}}'])


@pytest.mark.parametrize("event", HARMLESS)
def test_a_harmless_event_fires_nothing(event, tmp_path):
    assert_firing(tmp_path, {"good": HEALTHY | HARMLESS[event]}, [])


def test_a_long_wait_has_a_name_if_the_exporter_knows_it(tmp_path):
    waiting = {"oldest_wait_ms": "3600000x10"}
    servers = {
        "named": HEALTHY | waiting | {"named_stuck_ms": "3600000x10", "lock_stuck_ms:12:3:lock:{a}": "3600000x10"},
        "hidden": HEALTHY | waiting | {"named_stuck_ms": "60000x10", "lock_stuck_ms:0:other": "60000x10"},
        "script of the last release": {"loaded": "1x10"} | waiting,
    }
    expected = [
        '{alertname="LockfenceLockStuck", instance="named", db="12", lock="3:lock:{a}"}',
        '{alertname="LockfenceLockStuck", instance="hidden"}',
        '{alertname="LockfenceLockStuck", instance="script of the last release"}',
    ]
    assert_firing(tmp_path, servers, expected, "alertname, instance, db, lock")


def test_an_exporter_without_the_script_is_noticed(tmp_path):
    assert_firing(tmp_path, {}, ['{alertname="LockfenceMetricsMissing"}'])


def test_every_alert_is_tested_and_documented():
    page = (ROOT / "docs/monitoring.md").read_text()
    assert re.findall(r"alert: (\w+)", RULES.read_text()) == re.findall(r"\| `(Lockfence\w+)`", page) == list(FAULTS)
