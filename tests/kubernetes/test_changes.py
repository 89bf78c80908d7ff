"""Upgrades and rollbacks, also wrong ones, and the chart under a parent."""

import json
from dataclasses import replace

from cluster import RELEASED, TODAY, image, until
from pages import follow, inline
from release import PODS, is_ready, on
from workload import Workload


@on("safe redis-8.8", "safe valkey-9.1", "quorum redis-7.0")
def test_upgrades_from_the_released_chart_and_their_rollbacks(own):
    def objects():
        kinds = "statefulsets,services,configmaps,pdb,pvc,secrets"
        return own.cluster.sh(f"kubectl get {kinds} {own.selector} -o custom-columns=:metadata.name,:metadata.uid")

    def change(command, commit, maxmemory):
        with workload.promises():
            own.cluster.sh(command, json.dumps(own.values()))
            follow(own, inline("kubectl rollout status"))
        assert {pod["spec"]["containers"][0]["image"] for pod in own.pods()} == {image(own.server, commit)}
        assert {own.ask(n, "CONFIG GET maxmemory") for n in PODS} == {f"maxmemory\n{maxmemory}"}
        assert own.ask(own.primary(), "GET kept") == "yes"
        assert (objects(), own.passwords()) == before
        own.check_with_doctor()

    replace(own, chart="./released/previous").install(RELEASED)
    own.wait_until_ready()
    own.ask(own.primary(), "SET kept yes")
    workload, before = Workload(own), (objects(), own.passwords())
    change(inline("helm upgrade"), RELEASED, 2**30)
    change(inline("helm rollback"), RELEASED, 0)
    change("helm upgrade lockfence packaging/helm --values -", TODAY, 0)
    change(inline("helm rollback"), RELEASED, 0)


@on("safe valkey-9.1", "quorum redis-7.0")
def test_a_new_installation_opens_the_volumes_of_the_first_chart(own):
    replace(own, chart="./released/1.5.0").install(RELEASED)
    own.wait_until_ready()
    own.ask(own.primary(), "SET kept yes")
    passwords = own.passwords()
    own.uninstall()
    until("the pods are gone", lambda: not own.pods(), 300)
    own.install()
    own.wait_until_ready()
    assert own.ask(own.primary(), "GET kept") == "yes"
    assert own.passwords() == passwords
    own.check_that_locks_work()
    own.check_with_doctor()


def check_a_refused_setting(release, name, value):
    release.wait_until_ready()
    workload = Workload(release)
    with workload.promises():
        untouched = release.pods()[0]["metadata"]["uid"]
        release.upgrade(f"--set config.{name}={value}")
        release.wait_for_log(2, name)
        release.wait_for_log(2, "Ready to accept")
        release.cluster.sh("kubectl delete pod lockfence-1")
        release.wait_for_log(1, "keeps the earlier ones")
        release.wait_for_log(1, "Ready to accept")
        workload.wait_for_work()
        assert "refused the new settings" in release.exec(2, "! /chart/ready 2>&1")
        assert [is_ready(pod) for pod in release.pods()] == [True, False, False]
        follow(release, inline("helm rollback"))
    assert release.pods()[0]["metadata"]["uid"] == untouched
    release.check_with_doctor()


@on("safe redis-8.8 tls")
def test_a_refused_setting_stops_no_server(own):
    own.install()
    check_a_refused_setting(own, "maxmemroy", "1gb")


@on("quorum valkey-9.1")
def test_a_refused_setting_in_the_upgrade_from_the_released_chart_stops_no_server(own):
    replace(own, chart="./released/previous").install(RELEASED)
    check_a_refused_setting(own, "maxmemory", "1Gi")


@on("safe redis-7.0")
def test_a_wrong_first_image_is_corrected(own):
    own.install(options="--set image=lockfence.invalid/typo:1 --set 'workerKeys={$(POD)$$}'")
    until("there are three pods", lambda: len(own.pods()) == 3)
    own.upgrade(f"--set image={image(own.server)}")
    own.wait_for_log(2, inline("kubectl delete pod"))
    follow(own, inline("kubectl delete pod"))
    own.wait_until_ready()
    own.check_that_locks_work()
    assert "~$(POD)$$" in own.ask(0, "ACL LIST")


@on("safe redis-7.0")
def test_a_pod_of_the_released_chart_restarts_with_the_new_scripts_and_its_own_settings(own):
    replace(own, chart="./released/previous").install(RELEASED)
    own.wait_until_ready()
    script = own.cluster.sh("cat packaging/helm/scripts/start-server")
    own.upgrade("--set image=lockfence.invalid/typo:1,config.maxmemory=1gb")
    own.cluster.sh("kubectl annotate pod lockfence-1 refresh=now")
    until("pod 1 has the new ConfigMap", lambda: own.exec(1, "cat /chart/start-server") == script)
    own.cluster.attempt("kubectl exec lockfence-1 -- redis-cli SHUTDOWN")
    until("its server restarts", lambda: own.pods()[1]["status"]["containerStatuses"][0]["restartCount"])
    own.wait_for_log(1, "Ready to accept")
    assert own.ask(1, "CONFIG GET maxmemory") == "maxmemory\n0"


@on("safe redis-8.8")
def test_a_parent_turns_the_subchart_on_with_its_own_policies(own):
    dependency = {"name": "lockfence", "version": "*", "condition": "lockfence.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    own.cluster.sh("mkdir -p shop/charts; cp -r packaging/helm shop/charts; cat >shop/Chart.yaml", json.dumps(parent))
    own.cluster.sh("helm install shop ./shop --set lockfence.enabled=false")
    own.cluster.sh("kubectl create priorityclass high --value 7")
    values = own.values() | {
        "enabled": True,
        "fullnameOverride": "locks",
        "commonLabels": {"team": "shop"},
        "podLabels": {"tier": "data"},
        "priorityClassName": "high",
    }
    own.cluster.sh("helm upgrade shop ./shop --values -", json.dumps({"lockfence": values}))
    replace(own, name="locks").wait_until_ready()
    replace(own, name="shop").check_with_doctor()
    assert own.cluster.sh("kubectl get pods -l team=shop,tier=data -o jsonpath={..spec.priority}") == "7 7 7 7"


@on("quorum redis-8.8")
def test_pods_share_no_node_that_lacks_the_label_of_a_zone(own):
    def scheduled():
        conditions = [each for pod in own.pods() for each in pod["status"].get("conditions", [])]
        return sorted(each["status"] for each in conditions if each["type"] == "PodScheduled")

    placement = {"topologyKey": "topology.kubernetes.io/zone", "nodeSelector": {"kubernetes.io/hostname": "node1"}}
    own.install(options=f"--set-json 'placement={json.dumps(placement)}'")
    until("the scheduler has decided", lambda: len(scheduled()) == 3 and "True" in scheduled())
    assert scheduled() == ["False", "False", "True"]
    assert "didn't match pod anti-affinity rules" in own.cluster.sh("kubectl events")
