"""What the Helm chart renders and refuses. tests/kubernetes runs it on a cluster."""

import json
import re
import subprocess

import pytest

from support import ROOT, TARGET


def helm(*words, **values):
    command = [TARGET / "packaging/helm/bin/helm", *words, ROOT / "packaging/helm", "--values", "-"]
    values = json.dumps({"image": "lockfence:1"} | values)
    return subprocess.run(command, input=values, capture_output=True, text=True, timeout=60)


def rendered(**values):
    done = helm("template", "locks", "--namespace", "team", **values)
    assert done.returncode == 0, done.stderr
    return done.stdout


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
    assert " +rpush +hset\n" in text
    assert "\nkind: Pod\n" not in text


def test_yes_and_no_need_no_quotes():
    text = rendered(config={"activedefrag": True, "rdbcompression": False})
    assert "\n    activedefrag yes\n    rdbcompression no\n" in text


def test_settings_become_lines_and_restart_the_pods():
    text = rendered(config={"loadmodule": ["a.so", "b.so 1"], "maxmemory": 2_000_000_000, "save": ""})
    assert '\n    loadmodule a.so\n    loadmodule b.so 1\n    maxmemory 2000000000\n    save ""\n' in text
    assert re.search("checksum/config: .*", text)[0] not in rendered()


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({"image": ""}, "set image"),
        ({"setup": "cluster"}, "setup"),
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
