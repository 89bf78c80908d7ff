"""The exporter in the pods, and the alerts in a real Prometheus.

The test runs Debian's exporter and Prometheus, but no Prometheus Operator: it converts the PodMonitor and the
PrometheusRule into configuration itself.
"""

import time

import pytest
from cluster import until
from pages import follow, task
from prometheus import Prometheus
from release import is_ready, on
from workload import Workload

EXPIRIES = 'increase(redis_script_values{key="lockfence_expired_total"}[5m]) > 0'


def signal_exporter(release, n, signal):
    release.exec(n, f"kill -{signal} $(grep -l ^prometheus /proc/[0-9]*/comm | cut -d / -f 3)", "exporter")


@on("safe redis-8.8 tls", "quorum valkey-9.1")
def test_alerts_fire_only_for_faults_and_no_pod_depends_on_its_exporter(own):
    def wait_for_metrics():
        fresh = f'timestamp(redis_script_values{{key="lockfence_loaded"}}) > {time.time()}'
        until("all pods report", lambda: len(prometheus.series(fresh)) == 3, 120)

    def addresses():
        return {pod["status"]["podIP"] for pod in own.pods()}

    own.install(options="--set metrics.image=lockfence.invalid/exporter:1")
    own.wait_until_ready()
    follow(own, *task("Metrics and alerts"))
    with Prometheus(own.cluster).running() as prometheus:
        wait_for_metrics()
        signal_exporter(own, 0, "KILL")
        wait_for_metrics()
        pod = own.pods()[0]
        assert is_ready(pod) and not any(each["restartCount"] for each in pod["status"]["containerStatuses"])

        own.make_primary(2)  # the first to restart
        workload, work_began = Workload(own), time.time()
        signal_exporter(own, 2, "STOP")
        before, start = addresses(), time.monotonic()
        log = own.cluster.sh("kubectl logs --follow --all-containers lockfence-2 & kubectl rollout restart sts; wait")
        assert time.monotonic() - start < pod["spec"]["terminationGracePeriodSeconds"]
        assert ("done: the primary is" in log) == own.is_safe, log
        own.wait_until_ready()
        assert before.isdisjoint(addresses())
        workload.check(work_began)
        wait_for_metrics()
        own.ask(own.primary(), "-r 2 -i 1 LOCK.ACQUIRE lock:left test/1 100")  # not every restart interrupts a release
        until("a lease expires", lambda: prometheus.series(EXPIRIES), 120)
        wait_for_metrics()
        until("no alert is pending", lambda: not prometheus.alerts("ALERTS"), 60)
        assert prometheus.alerts() == set()

        workload.stop()
        own.make_primary(0)
        token = int(own.ask(0, "LOCK.ACQUIRE lock:{report} test/1 3600000"))
        with pytest.raises(AssertionError, match="FENCED "):
            own.ask(0, f"FENCE.WRITE lock:{{report}} {token - 1} {{report}}:state late")
        own.cluster.sh("kubectl scale statefulset/lockfence --replicas 2")
        until("two alerts fire", lambda: len(prometheus.alerts()) >= 2)
        expected = {("LockfenceWritesFenced", "lockfence-0"), ("LockfenceMetricsMissing", "lockfence-2")}
        assert prometheus.alerts() == expected
