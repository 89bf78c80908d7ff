"""Follows "Stop a slow server" in kubernetes-tasks.md. The slow disk affects a pod's sentinel and scripts too."""

import json
import subprocess

import pytest
from cluster import ROOT, image, until
from pages import follow, task
from release import Release, is_ready
from workload import Workload


def install_with_disks_that_can_turn_slow(release: Release) -> None:
    library = release.cluster.cwd / "slow_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/network/slow_disk.c"], check=True)
    release.cluster.sh("kubectl create configmap slow-disk --from-file slow_disk.so")
    preload = {
        "env": [{"name": "LD_PRELOAD", "value": "/slow-disk/slow_disk.so"}],
        "volumeMounts": [{"name": "slow-disk", "mountPath": "/slow-disk"}],
    }
    pod = {
        "volumes": [{"name": "slow-disk", "configMap": {"name": "slow-disk"}}],
        "containers": [{"name": "server", **preload}],
        "initContainers": [{"name": "sentinel", **preload}],
    }
    release.install(options="--set maintenance=true")  # no server starts before the patch
    patch = json.dumps({"spec": {"template": {"spec": pod}}})
    release.cluster.sh(f"kubectl patch statefulset/lockfence --patch '{patch}'")
    # No claim exists yet, so these pods would race the servers' pods to choose the volumes' nodes.
    release.cluster.sh("kubectl delete pod lockfence-volume-{0,1,2}")
    release.upgrade("--set maintenance=false")
    release.wait_until_ready()


@pytest.mark.parametrize(
    ("own", "is_primary"), [("safe redis-8.8", True), ("safe valkey-9.1 tls", False)], ids=["primary", "replica"]
)
def test_a_slow_server_stays_down_until_it_is_repaired(own: Release, is_primary: bool) -> None:
    def is_named() -> bool:
        report = own.cluster.attempt(find).stdout
        return f"{address}:6379: slow:" in report and "stop this server" in report

    find, stop, check, restart = task("Stop a slow server")
    if not is_primary:  # the page's two alternatives
        stop = stop.replace("STOPPED", image(own.server, "missing"))
        restart = restart.replace("delete", "delete pvc/data-lockfence-1")
    install_with_disks_that_can_turn_slow(own)
    own.make_primary(1 if is_primary else 0)
    if is_primary:  # or two slow syncs in a row can start a failover before doctor advises the stop
        own.set_on_sentinels("down-after-milliseconds 8000")
    address = own.ask(1, "CONFIG GET replica-announce-ip").split()[1]
    workload = Workload(own)

    with workload.promises(leaders_stay=False):
        own.exec(1, "grep slow_disk /proc/1/maps; touch slow", "sentinel")
        until("doctor names the server", is_named, 300)
        follow(own, stop)
        follow(own, check)
        before = len(workload.printed("wrote"))
        until("the writers are back to speed", lambda: len(workload.printed("wrote")) > before + 100, 180)

        assert [is_ready(pod) for pod in own.pods()] == [True, False, True]
        assert "running" not in own.pods()[1]["status"]["containerStatuses"][0]["state"]
        assert own.cluster.sh("kubectl get pdb lockfence -o jsonpath={.status.disruptionsAllowed}") == "0"
        own.exec(1, "rm slow", "sentinel")
        follow(own, restart)
    assert own.primary() != 1
    own.check_with_doctor()
