"""The commands of packaging/helm/kubernetes.md, what the chart refuses, and a control."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from cluster import image
from pages import blocks, follow
from release import PODS, Release
from workload import Workload


def restart_without_the_probe(cluster):
    cluster.sh("cp -r packaging/helm hasty; echo '#!/bin/sh' >hasty/scripts/ready")
    release = Release(cluster, "hasty", "safe", "redis-8.8", chart="./hasty")
    release.install()
    workload, start = Workload(release), time.time()
    release.slow_down_full_syncs(90)
    release.restart()
    release.wait_until_ready()
    time.sleep(release.ttl)
    try:
        workload.check(start)
    finally:
        workload.stop()
        release.uninstall()


def install_a_quorum(cluster):
    release = Release(cluster, "locks", "quorum", "valkey-9.1")
    follow(release, *blocks("A quorum"))
    release.check_with_doctor()
    assert release.exec(0, "lockfence run --lock lock:first -- echo locked") == "locked"
    with pytest.raises(AssertionError, match="60000"):
        release.ask(0, "LOCK.ACQUIRE lock:long test/1 60001")
    release.uninstall()


@pytest.fixture(scope="module", autouse=True)
def background(cluster):
    """These mostly wait, so they run beside the other tests."""
    with ThreadPoolExecutor() as pool:
        yield {work: pool.submit(work, cluster) for work in (restart_without_the_probe, install_a_quorum)}


@pytest.fixture(scope="module")
def release(cluster):
    release = Release(cluster, "lockfence", "safe", "redis-7.0")
    _build, install = blocks("Install the chart")
    follow(release, install)
    return release


def test_the_page_shows_the_address_that_the_chart_prints(release):
    address, parts = map(yaml.safe_load, blocks("Connect your workers", "yaml"))
    assert address["env"] == release.printed_env()
    assert parts == release.printed_parts()


def test_a_harmful_upgrade_is_refused(cluster, release):
    cluster.sh("kubectl create secret generic odd --from-literal admin=plain --from-literal 'worker=two words'")
    for value, message in {
        "setup=quorum": "an upgrade cannot change setup",
        "fullnameOverride=other": "an upgrade cannot change fullnameOverride",
        "passwordSecret=odd": "the key worker of the Secret odd needs",
        "passwordSecret=missing": "there is no Secret missing",
    }.items():
        with pytest.raises(AssertionError, match=message):
            release.upgrade(f"--set {value}")


def test_the_passwords_are_changed(cluster, release):
    def old_logins():
        logins = f"AUTH default {old['admin']}\nAUTH worker {old['worker']}\n"
        tries = [f"kubectl exec -i lockfence-{n} -- redis-cli -p {port}" for n in PODS for port in (6379, 26379)]
        return sum(cluster.sh(each, logins).splitlines().count("OK") for each in tries)

    old = release.passwords()
    add_the_new, drop_the_old = blocks("Change the passwords")
    follow(release, add_the_new)
    assert "the Secret has new passwords" in cluster.sh("kubectl logs lockfence-0")
    assert old_logins() == 12
    leader = {
        "name": "leader",
        "image": image(release.server),
        "command": ["lockfence", "run", "--lock", "lock:leader", "--ttl", "60", "--", "sleep", "1h"],
        "env": release.printed_env(),
        "securityContext": release.pods()[0]["spec"]["containers"][0]["securityContext"],
    }
    security = release.pods()[0]["spec"]["securityContext"]
    spec = {"restartPolicy": "Never", "securityContext": security, "containers": [leader]}
    cluster.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "leader"}, "spec": spec})
    cluster.sh("kubectl wait --for condition=Ready pod/leader --timeout 2m")
    follow(release, drop_the_old)
    assert old_logins() == 0
    assert "leader:" in release.ask(release.primary(), "LOCK.INFO lock:leader")
    release.check_with_doctor()
    with pytest.raises(AssertionError, match="there is no Secret lockfence-passwords"):
        release.upgrade("--set passwordSecret=")


def test_one_value_gives_a_quorum(background):
    background[install_a_quorum].result()


def test_control_without_the_probe_a_rolling_restart_breaks_a_promise(background):
    with pytest.raises(AssertionError, match=r"hasty.* has (lost|a second holder)"):
        background[restart_without_the_probe].result()
