"""Runs all examples for leaders and jobs side by side, as `worker` on the safe setup, while its servers fail."""

import re
import signal
import subprocess
from contextlib import ExitStack, closing

import example_programs as programs
import pytest
from length import IS_FULL
from safe_setup import safe_setup
from servers import eventually

PATIENCE = 120
RUNS = "(?m)^running the job$"
LEADS = "(?m)^(leading|ann leads, term)"
STEPS_DOWN = "(?m)^(stepp(ed|ing) down|ann steps down|ann leads no more)"


class Process:
    def __init__(self, command, log):
        self.log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output)

    def count(self, pattern):
        return len(re.findall(pattern, self.log.read_text()))

    def close(self):
        self.process.kill()
        lines = self.log.read_text().splitlines()[-10:]
        print(f"{self.log.name} ended with {self.process.wait()}", *lines, sep="\n    ")


class Fleet:
    """A leader in each language, and two hosts for each job."""

    def __init__(self, hosts, folder, stack):
        self.hosts, self.folder, self.stack = hosts, folder, stack
        self.examples = [programs.python(hosts), programs.node(hosts), programs.rust(hosts)]
        self.examples += [programs.go(hosts, folder), programs.java(hosts, folder)]
        self.leaders = []
        self.jobs = {}
        self.results = []

    def start(self, command, name):
        return self.stack.enter_context(closing(Process(command, self.folder / name)))

    def start_leaders(self, name):
        self.leaders = [self.start(each.leader, f"{each.tag} {name}") for each in self.examples]

    def start_job(self, name, command):
        self.jobs[name] = [self.start(command, f"{name} on host {host}") for host in (1, 2)]

    def start_jobs(self, name):
        for each in self.examples:
            self.results.append(f"{each.tag}:{name}")
            self.start_job(self.results[-1], each.job(name))
        self.start_job(name, programs.cron_line(self.hosts, name, "echo running the job; sleep 2"))

    def runs(self):
        return {name: sum(host.count(RUNS) for host in hosts) for name, hosts in self.jobs.items()}

    def wait_until_all_jobs_have_begun(self):
        eventually(lambda: all(self.runs().values()), PATIENCE)

    def wait_for_heartbeats(self):
        with self.hosts.primary.login() as admin:
            for key in admin.keys("*:heartbeat"):
                admin.delete(key)
            eventually(lambda: len(admin.keys("*:heartbeat")) == len(self.leaders), PATIENCE)

    def elections_with_a_leader(self):
        with self.hosts.primary.login() as admin:
            return [key for key in admin.keys("lock:*") if "ann/" in str(admin.execute_command("LOCK.INFO", key))]


@pytest.fixture
def fleet(tmp_path):
    with safe_setup() as hosts, ExitStack() as stack:
        yield Fleet(hosts, tmp_path, stack)


def test_leaders_and_jobs_outlast_a_pause_a_failover_and_an_outage(fleet):
    hosts = fleet.hosts
    fleet.start_leaders("leader")
    fleet.wait_for_heartbeats()
    hosts.wait_until_whole()

    # This job ends in the pause, where the server refuses to extend its lease to the minimum time.
    script = f"echo running the job; until [ -e {fleet.folder}/paused ]; do sleep 0.1; done"
    fleet.start_job("before", programs.cron_line(hosts, "before", script))
    fleet.wait_until_all_jobs_have_begun()
    replica = hosts.kill_a_replica()
    (fleet.folder / "paused").touch()
    fleet.start_jobs("in-a-pause")
    fleet.wait_until_all_jobs_have_begun()

    # The jobs work for 2 s, so their writes usually meet this failover.
    replica.restart()
    hosts.wait_until_whole()
    former_primary = hosts.kill_the_primary()
    fleet.start_jobs("in-a-failover")
    # Java starts last. Jedis would miss a failover that ends just before it subscribes.
    eventually(lambda: all(host.count("still waiting") for host in fleet.jobs["{acct:java}:in-a-failover"]))
    hosts.fail_over()
    fleet.wait_for_heartbeats()
    former_primary.restart()

    codes = {name: [host.process.wait(PATIENCE) for host in job] for name, job in fleet.jobs.items()}
    assert codes == {name: [0, 0] for name in fleet.jobs}
    assert fleet.runs() == dict.fromkeys(fleet.jobs, 1)
    with hosts.primary.login() as admin:
        assert set(admin.mget(fleet.results)) == {b"done"}

    hosts.wait_until_whole()
    for server in (*hosts.sentinels, *hosts.servers):
        server.kill()
    eventually(lambda: all(each.count(STEPS_DOWN) == each.count(LEADS) for each in fleet.leaders), PATIENCE)
    for server in (*hosts.servers, *hosts.sentinels):
        server.restart()
    fleet.wait_for_heartbeats()

    assert len(fleet.elections_with_a_leader()) == len(fleet.leaders)
    for leader in fleet.leaders:
        leader.process.terminate()
        assert leader.process.wait(PATIENCE) in (0, 128 + signal.SIGTERM)  # Java ends with the latter
    assert fleet.elections_with_a_leader() == []

    # A leader that may not write must not keep the others out.
    with hosts.primary.login() as admin:
        admin.execute_command("ACL SETUSER", "worker", "-fence.write")
    fleet.start_leaders("refused leader")
    for leader in fleet.leaders:
        assert leader.process.wait(PATIENCE) == 1
        assert leader.count("no permissions")


@pytest.mark.skipif(not IS_FULL, reason="it waits for a minute: make test-long PARTS=repetitions")
def test_jobs_fail_loudly_in_a_pause_that_outlasts_their_wait(fleet):
    with fleet.hosts.primary.login() as admin:
        admin.config_set("lockfence.replica-wait-ms", 600_000)
    fleet.hosts.kill_a_replica()
    fleet.start_jobs("never")
    for job in fleet.jobs.values():
        for host in job:
            assert host.process.wait(PATIENCE) in (1, 119)
            assert host.count("replica")
