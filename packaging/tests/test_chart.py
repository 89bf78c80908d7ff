"""What the Helm chart renders and refuses. tests/kubernetes runs it on a cluster."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from unittest.mock import ANY

import pytest
import yaml
from support import PREVIOUS_RELEASE, ROOT, TARGET, documented, sh

CHART = ROOT / "packaging/helm"
METRICS = {"enabled": True} | {name: {"enabled": True} for name in ("podMonitor", "prometheusRule", "dashboard")}
NO_USER = {"runAsUser": None, "runAsGroup": None, "fsGroup": None}
QUIET_IN_A_RESTART = "LockfenceLeasesExpired", "LockfenceRepliesUnconfirmed"


def helm(*words, chart=CHART, **values):
    command = [TARGET / "packaging/helm/bin/helm", *words, chart, "--values", "-"]
    values = json.dumps({"image": "lockfence:1"} | values)
    return subprocess.run(command, input=values, capture_output=True, text=True, timeout=60)


def rendered(*options, **values):
    done = helm("template", "locks", "--namespace", "team", *options, **values)
    assert done.returncode == 0, done.stderr
    return done.stdout


def objects(*options, **values):
    return list(filter(None, yaml.safe_load_all(rendered(*options, **values))))


def pods(found):
    return [each["spec"].get("template", each) for each in found if each["kind"] in ("Pod", "StatefulSet")]


def the(kind, found):
    (match,) = (each for each in found if each["kind"] == kind)
    return match


def server_env(found: list[dict]) -> dict[str, str | None]:
    server = the("StatefulSet", found)["spec"]["template"]["spec"]["containers"][0]
    return {each["name"]: each.get("value") for each in server["env"]}


@pytest.fixture
def released_chart(tmp_path: Path) -> Path:
    sh(f"git -C {ROOT} archive {PREVIOUS_RELEASE}:packaging/helm | tar -x", tmp_path)
    return tmp_path


@pytest.mark.parametrize("setup", ["safe", "quorum"])
def test_a_setup_passes_the_linter_and_renders(setup):
    lint = helm("lint", "--strict", setup=setup)
    assert lint.returncode == 0, lint.stdout
    text = rendered(setup=setup)
    kinds = ["ConfigMap", "Pod", "PodDisruptionBudget", "Secret", *["Service"] * 3, "StatefulSet"]
    assert sorted(re.findall("^kind: (.*)", text, re.MULTILINE)) == kinds
    assert text.count('\n  namespace: "team"\n') == len(kinds)
    assert ("command: [/chart/start-sentinel]" in text) == (setup == "safe")


def test_with_a_secret_of_your_own_each_rendering_is_the_same():
    assert rendered(passwordSecret="mine") == rendered(passwordSecret="mine")


def test_the_options_of_the_page_work():
    text = helm("template", "locks", "--skip-tests", "--set", "workerCommands={rpush,hset}").stdout
    assert ' +rpush +hset"\n' in text
    assert "\nkind: Pod\n" not in text


def test_yes_and_no_need_no_quotes():
    found = objects(config={"activedefrag": True, "rdbcompression": False})
    assert server_env(found)["FURTHER_SETTINGS"] == "activedefrag yes\nrdbcompression no"


def test_settings_become_lines_in_the_pods_environment():
    found = objects(config={"loadmodule": ["a.so", "b.so 1"], "maxmemory": 2_000_000_000, "save": ""})
    assert server_env(found)["FURTHER_SETTINGS"] == 'loadmodule a.so\nloadmodule b.so 1\nmaxmemory 2000000000\nsave ""'


@pytest.mark.parametrize(
    "change",
    [
        {"config": {"maxmemory": "2gb"}},
        {"workerKeys": ["a"]},
        {"workerCommands": ["hset"]},
        {"longestTtlSeconds": 90},
        {"tlsSecret": "mine"},
    ],
)
def test_a_setting_can_change_during_maintenance(change):
    """Kubernetes refuses to change the environment of an existing pod."""
    before, after = objects("--skip-tests", maintenance=True), objects("--skip-tests", maintenance=True, **change)
    changed = [new["kind"] for old, new in zip(before, after, strict=True) if old.get("spec") != new.get("spec")]
    assert changed == ["StatefulSet"]


@pytest.mark.parametrize(("setup", "servers"), [("safe", ["server", "sentinel"]), ("quorum", ["server"])])
def test_all_clients_use_tls_and_only_servers_get_the_private_key(setup: str, servers: list[str]) -> None:
    found = pods(objects(setup=setup, tlsSecret="123", metrics=METRICS, maintenance=True))
    secrets = {}
    for spec in (pod["spec"] for pod in found):
        volumes = {each["name"]: each["secret"] for each in spec["volumes"] if "secret" in each}
        for container in spec["containers"] + spec.get("initContainers", []):
            assert container["securityContext"]["readOnlyRootFilesystem"] and container["resources"]
            if mounted := [volumes[each["name"]] for each in container["volumeMounts"] if each["name"] in volumes]:
                secrets[container["name"]] = mounted
    whole = {"secretName": "123"}
    only_ca = whole | {"items": [{"key": "ca.crt", "path": "ca.crt"}]}
    assert secrets == {name: [whole] for name in servers} | {"doctor": [only_ca], "exporter": [only_ca]}
    assert set(re.findall(r"(\w+)(?:\+sentinel)?://", json.dumps(found))) == {"rediss"}


def test_without_a_secret_the_pods_have_no_tls_settings() -> None:
    text = json.dumps(pods(objects(metrics=METRICS, maintenance=True)))
    assert not re.findall("tls|ssl|rediss|hosts", text, re.IGNORECASE)


def test_policies_reach_all_pods_and_change_no_selector_or_claim():
    found = objects(
        maintenance=True,
        metrics=METRICS,
        commonLabels={"team": "1", "app.kubernetes.io/name": "other"},
        podLabels={"tier": "no"},
        podAnnotations={"note": "a: b"},
        priorityClassName="high",
        podSecurityContext=NO_USER,
    )
    assert {each["metadata"]["labels"]["team"] for each in found + pods(found)} == {"1"}
    for pod in pods(found):
        assert pod["metadata"]["labels"]["tier"] == "no"
        assert pod["metadata"]["annotations"]["note"] == "a: b"
        assert pod["spec"]["priorityClassName"] == "high"
        assert set(pod["spec"]["securityContext"]) == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
    servers, plain = the("StatefulSet", found)["spec"], the("StatefulSet", objects())["spec"]
    assert (servers["selector"], servers["volumeClaimTemplates"]) == (plain["selector"], plain["volumeClaimTemplates"])
    assert servers["volumeClaimTemplates"][0]["kind"] == "PersistentVolumeClaim"
    selector = servers["selector"]["matchLabels"].items()
    assert [pod for pod in pods(found) if selector <= pod["metadata"]["labels"].items()] == [servers["template"]]


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"tlsSecret": "mine"},
        {"fullnameOverride": "locks", "priorityClassName": "high", "maintenance": True},
        {"metrics": {"enabled": True, "podMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}}},
        {"metrics": METRICS | {"podMonitor": {"enabled": True, "excludedLocks": ["lock:leader"]}}},
        {"metrics": METRICS, "podSecurityContext": {"runAsGroup": 0, "fsGroup": None}},
    ],
)
def test_reused_values_of_the_last_release_give_the_same_objects(values, released_chart):
    chart = shutil.copytree(CHART, released_chart / "today")
    shutil.copy(released_chart / "values.yaml", chart)
    assert rendered(chart=chart, passwordSecret="mine", **values) == rendered(passwordSecret="mine", **values)


def test_pods_of_the_last_release_have_the_variables_that_todays_server_script_reads(released_chart: Path) -> None:
    """During an upgrade, they restart with the new ConfigMap."""
    read = set(re.findall(r"\$\(*([A-Z_]{2,})", (CHART / "scripts/start-server").read_text()))
    assert {"WORKER_RIGHTS", "FURTHER_SETTINGS"} <= read <= server_env(objects(chart=released_chart)).keys()


def test_an_empty_value_does_not_bring_the_default_user_back():
    assert "runAsUser" not in rendered(podSecurityContext=NO_USER, priorityClassName=None)


def test_a_subchart_has_its_own_name_and_the_logins_of_its_parent(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/lockfence")
    dependency = {"name": "lockfence", "version": "*", "condition": "lockfence.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    values = {"enabled": True, "image": "a:1", "fullnameOverride": "mine", "maintenance": True, "metrics": METRICS}
    found = objects(chart=tmp_path, lockfence=values, **{"global": {"imagePullSecrets": ["a", {"name": "b"}]}})
    assert all(each["metadata"]["name"].startswith("mine") for each in found)
    assert "locks" not in json.dumps(pods(found)).lower()
    assert [pod["spec"]["imagePullSecrets"] for pod in pods(found)] == [[{"name": "a"}, {"name": "b"}]] * 5
    (tmp_path / "templates").mkdir()
    worker = 'kind: Worker\nenv: {{- include "lockfence.workerEnv" .Subcharts.lockfence | nindent 2 }}'
    (tmp_path / "templates/worker.yaml").write_text(worker)
    assert "@mine-0." in the("Worker", objects(chart=tmp_path, lockfence=values))["env"][1]["value"]


@pytest.mark.parametrize("name", ["dashboard.json", "exporter.lua", "rules.yml"])
def test_the_chart_has_a_true_copy_of_a_monitoring_file(name):
    """Helm reads only the chart's own folder, and a link would break when either folder is copied."""
    assert (CHART / "monitoring" / name).read_bytes() == (ROOT / "packaging/monitoring" / name).read_bytes()


def test_the_hand_over_hook_finds_the_new_primary_in_each_message_of_the_script() -> None:
    [condition] = re.findall(r"^if (\[\[ \$report .*); then$", (CHART / "scripts/hand-over").read_text(), re.MULTILINE)
    script = (ROOT / "packaging/lockfence-maintain").read_text()
    [function] = re.findall(r"^hand_over_with_sentinel\(\) {$.*?^}$", script, re.MULTILINE | re.DOTALL)
    messages = re.findall(r'(?:echo|within \d+) (".*?")', function)
    find = "".join(f'report={message}; {condition}; echo "${{BASH_REMATCH[1]-}}"; ' for message in messages)
    assert sh(find, new="locks-1.team.svc:6379").split() == ["locks-1.team.svc"] * 3


def test_a_scrape_waits_for_a_slow_primary():
    (endpoint,) = the("PodMonitor", objects(metrics=METRICS))["spec"]["podMetricsEndpoints"]
    assert endpoint["interval"] == endpoint["scrapeTimeout"] == "30s"


def test_excluded_locks_become_the_relabeling_of_the_manual():
    monitor = {"enabled": True, "excludedLocks": ["lock:leader", "lock:leader:.*"]}
    (endpoint,) = the("PodMonitor", objects(metrics=METRICS | {"podMonitor": monitor}))["spec"]["podMetricsEndpoints"]
    (manual,) = yaml.safe_load(documented("metric_relabel_configs", "monitoring.md"))["metric_relabel_configs"]
    manual["sourceLabels"] = manual.pop("source_labels")
    assert endpoint["metricRelabelings"] == [manual]


def test_the_dashboard_is_the_shipped_one_with_labels_for_grafana():
    found = objects(metrics=METRICS | {"dashboard": {"enabled": True, "labels": {"folder": "locks"}}})
    (dashboard,) = (each for each in found if each["metadata"]["name"] == "locks-dashboard")
    assert dashboard["data"] == {"lockfence.json": (CHART / "monitoring/dashboard.json").read_text()}
    assert dashboard["metadata"]["labels"].items() >= {"grafana_dashboard": "1", "folder": "locks"}.items()


def test_zones_also_keep_hosts_apart():
    text = rendered(placement={"topologyKey": "zone"})
    assert re.findall('topologyKey: "(.*)"', text) == ["zone", "kubernetes.io/hostname"]


def test_the_rules_are_the_shipped_ones_for_this_release_alone():
    rules = json.dumps(the("PrometheusRule", objects(metrics=METRICS))["spec"])
    scope = r"namespace=\"team\", job=\"team/locks\", "
    assert rules.count(scope) == rules.count("redis_script_values")
    of_recorded_series = "{" + scope.removesuffix(", ") + "}"
    assert f"lockfence_lock_held_ms{of_recorded_series} >" in rules
    assert f"lockfence_lock_stuck_ms{of_recorded_series} >" in rules
    shipped = yaml.safe_load((CHART / "monitoring/rules.yml").read_text())
    for rule in shipped["groups"][0]["rules"]:
        if rule["alert"] in QUIET_IN_A_RESTART:
            rule |= {"expr": ANY, "for": rule.get("for", "2m")}
    assert json.loads(rules.replace(scope, "").replace(of_recorded_series, "")) == shipped


def test_a_restart_silences_two_alerts_of_its_own_release_for_a_while(tmp_path):
    def series(name, instance, values, job="team/locks", key=""):
        return {"series": f'{name}{{namespace="team", job="{job}", instance="{instance}"{key}}}', "values": values}

    def firing(minute, alerts):
        return {
            "expr": 'count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        }

    # A value each minute. A pod is away in minutes 5 and 6, and leases on another expire in minutes 5, 8 and 20.
    # Its replies go unconfirmed from minute 5 on.
    rising = "0x4 1x2 2x11 3x5"
    fields = {"loaded": "1x25", "expired_total": rising, "replies_unconfirmed_total": "0x4 1+1x20"}
    inputs = [
        *(series("redis_script_values", "locks-0", fields[key], key=f', key="lockfence_{key}"') for key in fields),
        series("redis_uptime_in_seconds", "locks-2", "9000+60x4 stale _ 0+60x18"),
        series("redis_uptime_in_seconds", "other-0", "0x25", job="team/other"),
    ]
    checks = [firing(19, []), firing(22, QUIET_IN_A_RESTART)]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (tmp_path / "rules.yml").write_text(json.dumps(the("PrometheusRule", objects(metrics=METRICS))["spec"]))
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    assert "SUCCESS" in sh("promtool test rules test.yml", tmp_path)


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({"image": ""}, "set image"),
        ({"setup": "cluster"}, "setup"),
        ({"enabled": False}, "condition: lockfence.enabled"),
        ({"fullnameOverride": "a.b"}, "fullnameOverride"),
        ({"metrics": {"podMonitor": {"enabled": True}}}, "metrics.enabled"),
        ({"metrics": {"dashboard": {"enabled": True}}}, "metrics.enabled"),
        ({"metrics": {"podMonitor": {"excludedLocks": ["lock:("]}}}, "excludedLocks"),
        ({"tlsSecret": True}, "tlsSecret"),
        ({"tlsSecret": "mine", "config": {"port": 6378}}, "invalid propertyName 'port'"),
        ({"valuesVersion": None}, "instead of --reuse-values"),
        ({"replicas": 5}, "replicas"),
        ({"longestTtlSeconds": 0}, "longestTtlSeconds"),
        ({"workerKeys": ["a nopass"]}, "workerKeys"),
        ({"config": {"appendfsync": "everysec"}}, "invalid propertyName 'appendfsync'"),
        ({"config": {"AppendOnly": "no"}}, "AppendOnly"),
        ({"config": {"lockfence.replica-wait-ms": 0}}, "replica-wait-ms"),
        ({"config": {"maxmemory-policy": "allkeys-lru"}}, "maxmemory-policy"),
        ({"config": {"requirepass": "secret"}}, "requirepass"),
        ({"config": {"timeout": "0\nappendonly no"}}, "timeout"),
    ],
)
def test_a_harmful_value_is_refused_by_name(values, name):
    done = helm("template", "locks", **values)
    assert done.returncode != 0
    assert name in done.stderr


def test_the_sentinels_get_the_shipped_timeouts_with_any_image() -> None:
    timeouts = re.compile(r"sentinel (?:down-after-milliseconds|failover-timeout) mymaster \d+")
    script, shipped = CHART / "scripts/start-sentinel", ROOT / "packaging/safe-setup/sentinel.conf"
    assert timeouts.findall(script.read_text()) == timeouts.findall(shipped.read_text()) != []
