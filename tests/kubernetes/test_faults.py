"""The table of promises in kubernetes.md. The releases go through each row side by side, with the same workers."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext

import pytest
from certificates import create_secret
from cluster import NODES, until
from pages import task
from release import PODS, Release, is_ready
from workload import Workload


def side_by_side(work, items):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(work, items))


class Fleet:
    def __init__(self, *releases):
        self.releases = releases
        self.each(Release.install)
        self.each(Release.wait_until_ready)
        self.workloads = self.each(Workload)

    def each(self, work):
        return side_by_side(work, self.releases)

    @contextmanager
    def promises(self, leaders_stay=True):
        def check(workload):
            workload.release.wait_until_ready()
            workload.check(start, leaders_stay)
            workload.release.check_with_doctor()
            if workload.release.is_safe:
                workload.release.check_that_sentinels_idle()

        start = time.time()
        yield
        side_by_side(check, self.workloads)


@pytest.fixture(scope="module")
def fleet(cluster, request):
    with_tls = Release(cluster, "safe-valkey", "safe", "valkey-9.1", tls=True)
    create_secret(with_tls)
    fleet = Fleet(
        Release(cluster, "safe-redis", "safe", "redis-8.8"),
        with_tls,
        Release(cluster, "quorum", "quorum", "redis-7.0"),
    )
    yield fleet
    if not request.session.testsfailed:  # or their logs would go too
        side_by_side(Workload.stop, fleet.workloads)
        fleet.each(Release.uninstall)


def test_pods_are_on_different_nodes_and_show_no_password(cluster, fleet):
    fleet.each(Release.check_with_doctor)
    for release in fleet.releases:
        assert {pod["spec"]["nodeName"] for pod in release.pods()} == set(NODES)
        shown = cluster.sh(f"""
            kubectl get configmaps,pods,events -o yaml
            kubectl logs {release.selector} --all-containers --tail -1
            helm get notes {release.name}
            cat /proc/[0-9]*/cmdline || true
        """)
        assert not any(password in shown for password in release.passwords().values())


@pytest.mark.parametrize("dns_cache", [True, False])
def test_pod_0_is_the_primary_and_returns_at_once_with_an_empty_disk(cluster, fleet, dns_cache):
    def empty(release):
        release.make_primary(0)
        release.exec(0, "rm -r /data/*")
        cluster.sh(f"kubectl delete pod {release.name}-0 --force")

    with nullcontext() if dns_cache else cluster.without_dns_cache(), fleet.promises():
        fleet.each(empty)


def test_a_replica_gets_a_new_volume(cluster, fleet):
    def replace(release):
        n = (release.primary() + 1) % 3
        cluster.sh(f"kubectl delete pvc/data-{release.name}-{n} pod/{release.name}-{n}")
        release.wait_until_ready()
        assert release.ask(n, "CONFIG GET lockfence.quarantine-ms").split()[1] == ("0" if release.is_safe else "30000")

    with fleet.promises():
        fleet.each(replace)


@pytest.mark.parametrize("options", ["", "--force"])
def test_the_primary_is_deleted(cluster, fleet, options):
    with fleet.promises():
        fleet.each(lambda release: cluster.sh(f"kubectl delete pod {release.name}-{release.primary()} {options}"))


def test_all_sentinels_restart_together(fleet):
    def restart(release):
        def sentinels():
            statuses = [each for pod in release.pods() for each in pod["status"]["initContainerStatuses"]]
            return [each for each in statuses if each["name"] == "sentinel"]

        before = {each["containerID"] for each in sentinels()}
        side_by_side(lambda n: release.ask(n, "-p 26379 SHUTDOWN"), PODS)
        until(
            "they run again", lambda: all(each["ready"] and each["containerID"] not in before for each in sentinels())
        )
        time.sleep(10)  # a needless failover would have begun

    with fleet.promises(leaders_stay=False):
        fleet.each(lambda release: release.is_safe and restart(release))


def test_all_pods_restart_together(cluster, fleet):
    with fleet.promises(leaders_stay=False):
        fleet.each(lambda release: cluster.sh(f"kubectl delete pods {release.selector}"))


def test_all_pods_stop_a_replica_is_behind_and_the_primary_returns_last(cluster, fleet):
    with fleet.promises(leaders_stay=False):
        fleet.each(lambda release: release.make_primary(release.pod_on("node1")))
        replicas = [(each, each.pod_on(node)) for each in fleet.releases if each.is_safe for node in NODES[1:]]
        cluster.sh("kubectl cordon node1 node2 node3; kubectl delete pods --field-selector spec.nodeName=node2")
        side_by_side(Workload.wait_for_work, fleet.workloads)
        cluster.sh("kubectl delete pods --all; kubectl uncordon node2 node3")
        time.sleep(35)  # a failover would have ended
        assert all(release.ask(n, "ROLE").startswith("slave") for release, n in replicas)
        cluster.sh("kubectl uncordon node1")


def test_the_node_of_the_primary_loses_power(cluster, fleet):
    def is_noticed(release):
        return not all(map(is_ready, release.pods()))

    with fleet.promises():
        fleet.each(lambda release: release.make_primary(release.pod_on("node1")))
        with cluster.without_power("node1"):
            time.sleep(65)  # longer than any TTL
            until("Kubernetes has noticed", lambda: all(fleet.each(is_noticed)))


def test_a_node_is_lost_with_its_volumes(cluster, fleet):
    def volume(pod):
        return cluster.sh(f"kubectl get pvc data-{pod} -o jsonpath={{.spec.volumeName}}")

    remove_node, replace_pod = task("Replace a lost node")
    with fleet.promises():
        fleet.each(lambda release: release.make_primary(release.pod_on("node2")))
        pods = fleet.each(lambda release: f"{release.name}-{release.pod_on('node2')}")
        lost = set(map(volume, pods))
        with cluster.without_power("node2"):
            cluster.sh(remove_node)
            side_by_side(lambda pod: cluster.sh(replace_pod.replace("lockfence-1", pod)), pods)
    assert lost.isdisjoint(map(volume, pods))


def test_dns_is_down_for_a_minute(cluster, fleet):
    with fleet.promises(), cluster.without_dns():
        time.sleep(60)


def test_the_servers_fail_over_while_dns_is_down(cluster, fleet):
    with fleet.promises(leaders_stay=False), cluster.without_dns():
        fleet.each(Release.freeze_primary)


def test_each_node_is_drained(cluster, fleet):
    with fleet.promises():
        for node in NODES:
            cluster.sh(f"kubectl drain {node} --timeout 10m; kubectl uncordon {node}")


def test_a_rolling_restart_with_full_syncs_of_20_s(fleet):
    with fleet.promises():
        fleet.each(lambda release: release.slow_down_full_syncs(20))
        fleet.each(Release.restart)
    fleet.each(lambda release: release.ask(release.primary(), "-n 1 FLUSHDB"))


def test_a_new_installation_finds_its_data(cluster, fleet):
    def reinstall(release):
        passwords = release.passwords()
        release.ask(release.primary(), "SET kept yes")
        release.uninstall()
        release.install()
        release.wait_until_ready()
        assert release.ask(release.primary(), "GET kept") == "yes"
        assert release.passwords() == passwords

    with fleet.promises(leaders_stay=False):
        fleet.each(reinstall)
