"""The steps of kubernetes-tasks.md. test_faults.py has the lost node, and test_metrics.py has the alerts."""

import random

import pytest
from cluster import until
from pages import TASKS_PAGE, blocks, follow, inline, task
from release import PODS, on
from workload import Workload

THREE_TIMES = "done\ndone\ndone"


@on("safe valkey-9.1 tls", "quorum redis-8.8")
def test_an_operator_looks_breaks_fails_over_and_grows_the_claims(own):
    look, break_lock = task("Inspect locks")
    own.install()
    own.wait_until_ready()
    with Workload(own).promises():
        for n in [own.primary()] if own.is_safe else PODS:
            own.ask(n, "LOCK.ACQUIRE lock:{report} gone/1 600000")
        assert "lock:{report}" in follow(own, look)
        follow(own, break_lock)
        assert "lock:{report}" not in own.exec(0, "lockfence ls")
        if own.is_safe:
            role = inline("kubectl exec", TASKS_PAGE)
            own.make_primary(0)
            assert "master" in follow(own, role)
            follow(own, *task("Fail over"))
            assert "master" not in follow(own, role)
        pods = [pod["metadata"]["uid"] for pod in own.pods()]
        follow(own, *task("Expand the volumes"))
    assert [pod["metadata"]["uid"] for pod in own.pods()] == pods
    assert own.cluster.sh("kubectl get pvc,statefulset -o jsonpath={..requests.storage}").split() == ["16Gi"] * 4


@on("safe redis-8.8")
def test_a_library_connects_with_the_printed_parts_and_runs_a_transaction(own):
    own.install(options=inline("--set 'workerCommands={eval"))
    own.wait_until_ready()
    parts = own.printed_parts()
    login = blocks("Log in with Sentinel", "python", "clients/python/DRIVERS.md")[0]
    login = login.replace('"SECOND-PASSWORD"', 'os.environ["WORKER_PASSWORD"]')
    for n, sentinel in enumerate(parts["sentinels"], 1):
        login = login.replace(f"10.0.0.{n}", sentinel.removesuffix(":26379"))
    program = f"""
import lockfence, os, redis
{login}
with lockfence.Lockfence(client).lock("lock:sum") as lock, lock.transaction() as tx:
    tx.call("INCRBY", "{{log}}:sum", 30)
print(tx.results)
"""
    assert Workload(own).python(program) == "[30]"


@on("safe redis-7.0", "safe valkey-9.1 tls")
def test_a_restore_and_its_undo_as_a_random_user_with_the_group_0(own):
    def write(state):
        primary = own.primary()
        token = own.ask(primary, f"LOCK.ACQUIRE lock:{state} test/1 3600000")
        own.ask(primary, f"FENCE.WRITE lock:{state} {token} {{report}}:state {state}")
        return int(token)

    save_today, stop, restore, start, read, clean_up = task("Restore a backup")
    user = random.randrange(1000, 65000)
    own.install(options=f"""--set-json 'podSecurityContext={{"runAsUser":{user},"runAsGroup":0,"fsGroup":{user}}}'""")
    own.wait_until_ready()
    assert own.exec(0, "id -u; id -g").split() == [str(user), "0"]
    write("yesterday")
    follow(own, *task("Make a backup"))
    last_token = write("today")
    with pytest.raises(AssertionError, match="a server may use this volume"):
        follow(own, restore.replace("-volume", ""))

    follow(own, save_today)
    follow(own, stop)
    for source, message in {"true": "is empty", "head -c 9": "cut short", "sed s/yester/YESTER/": "is damaged"}.items():
        with pytest.raises(AssertionError, match=message):
            follow(own, f"{source} <backup.rdb | kubectl exec -i lockfence-volume-0 -- /chart/restore")
    assert "replaced" not in follow(own, "kubectl exec lockfence-volume-0 -- ls /data")
    assert follow(own, restore) == THREE_TIMES
    follow(own, start)
    assert follow(own, read) == "yesterday"
    assert {own.ask(n, "EXISTS lock:yesterday lock:today") for n in PODS} == {"1"}
    assert write("tomorrow") > last_token

    follow(own, stop)
    assert follow(own, restore.replace("backup.rdb", "before-restore.rdb")) == THREE_TIMES
    follow(own, start)
    assert follow(own, read) == "today"
    assert own.exec(0, "ls /data").count("replaced") == 2
    follow(own, clean_up)
    assert "replaced" not in own.exec(0, "ls /data")
    own.check_with_doctor()


def damage(release, n):
    """The zeros begin inside a lock's record, in the same write as its start, because the server appends too.

    After a full sync, the server writes at its own offset instead, and would overwrite a few zeros.
    """
    release.exec(n, r"{ printf '*2\r\n$6\r\nLF.LOG\r\n$40\r\n'; head -c 4M /dev/zero; } >$TMPDIR/damage")
    release.exec(n, 'cat $TMPDIR/damage >>"$(ls -t /data/appendonlydir/*.incr.aof | head -1)"')


def damage_and_restart_all(release, pods):
    for n in pods:
        damage(release, n)
    release.ask(release.primary(), "SET after-the-damage yes")
    release.cluster.sh(f"""
        kubectl scale statefulset/lockfence --replicas 0
        kubectl wait --for delete pods {release.selector} --timeout 5m
        kubectl scale statefulset/lockfence --replicas 3
    """)
    for n in pods:
        release.wait_for_log(n, "Bad file format reading the append only file")


@on("safe redis-8.8", "quorum valkey-9.1 tls")
def test_damaged_aofs_are_repaired(own):
    _, replace_volume, _ = task("One pod is damaged")
    cut, resume = task("Truncate the AOFs")
    _, stop, _, start, _, _ = task("Restore a backup")
    own.install()
    own.wait_until_ready()
    own.ask(own.primary(), "LOCK.ACQUIRE lock:kept test/1 3600000")
    for n in PODS:
        own.ask(n, "BGREWRITEAOF")  # the repair must also read a base with locks

    damage_and_restart_all(own, [1])
    follow(own, replace_volume)
    own.check_that_locks_work()

    damage_and_restart_all(own, PODS if own.is_safe else [0, 1])
    follow(own, f"{stop.strip()} --force-conflicts")
    assert follow(own, cut) == THREE_TIMES
    own.upgrade("--set config.maxmemory=1gb")
    follow(own, start)
    assert own.ask(0, "CONFIG GET maxmemory").split()[1] == str(2**30)
    assert "INCOMPLETE" in own.exec(own.primary(), "! lockfence doctor")
    follow(own, resume)
    assert all("replaced" in own.exec(n, "ls /data") for n in PODS)
    own.check_that_locks_work()
    assert "test/1" in own.ask(own.primary(), "LOCK.INFO lock:kept")
    if not own.is_safe:
        assert [own.ask(n, "CONFIG GET lockfence.quarantine-ms").split()[1] for n in PODS] == ["30000", "30000", "0"]
    own.check_with_doctor()


@on("safe redis-7.0")
def test_a_primary_with_a_damaged_aof_gets_the_data_of_its_replicas(own):
    _, replace_volume, _ = task("One pod is damaged")
    own.install()
    own.wait_until_ready()
    own.make_primary(1)
    own.ask(1, "LOCK.ACQUIRE lock:kept test/1 3600000")
    own.ask(1, "-p 26379 ACL SETUSER default -sentinel")  # as in a power cut, there is no hand-over
    damage_and_restart_all(own, [1])
    follow(own, replace_volume)
    assert own.primary() != 1
    assert "test/1" in own.ask(own.primary(), "LOCK.INFO lock:kept")
    own.check_that_locks_work()


@on("safe redis-8.8")
def test_the_saved_aof_has_the_writes_that_the_promoted_replica_had_missed(own):
    save, replace_volume, _ = task("One pod is damaged")
    save_today, stop, _, start, _, _ = task("Restore a backup")
    cut, resume = task("Truncate the AOFs")
    _, stop_server, wait_for_locks, _ = task("Stop a slow server")
    own.install()
    own.wait_until_ready()
    own.make_primary(1)
    follow(own, stop_server.replace("lockfence-1", "lockfence-2") + wait_for_locks)
    token = own.ask(1, "LOCK.ACQUIRE lock:kept test/1 3600000")
    own.ask(1, f"FENCE.WRITE lock:kept {token} kept yes")
    own.ask(1, "-p 26379 ACL SETUSER default -sentinel")  # as in a power cut, there is no hand-over
    damage_and_restart_all(own, [1])
    own.wait_for_log(0, "Ready to accept")
    own.ask(0, "CONFIG SET replica-priority 200")  # Sentinel would choose at random
    follow(own, save + replace_volume)
    assert {own.ask(n, "EXISTS lock:kept kept") for n in PODS} == {"0"}
    own.ask(own.primary(), "SET after-the-failover yes")

    follow(own, f"{save_today}{stop.strip()} --force-conflicts")
    assert follow(own, *task("Recover writes from a saved AOF")) == THREE_TIMES
    assert follow(own, cut) == THREE_TIMES
    follow(own, start + resume)
    assert {own.ask(n, "EXISTS lock:kept kept") for n in PODS} == {"2"}
    assert {own.ask(n, "EXISTS after-the-failover") for n in PODS} == {"0"}
    own.check_that_locks_work()


@on("safe redis-7.0")
@pytest.mark.parametrize("is_slow", [False, True], ids=["quick-load", "slow-load"])
def test_a_primary_in_a_crash_loop_is_replaced(own, is_slow):
    def sentinels_log(text):
        logs = f"kubectl logs {own.selector} -c sentinel --tail -1"
        until(f"a sentinel logs {text}", lambda: text in own.cluster.sh(logs))

    save, replace_volume, promote = task("One pod is damaged")
    delete, wait = replace_volume.splitlines()
    own.install(options="--set config.key-load-delay=1000")
    own.wait_until_ready()
    own.make_primary(1)
    with pytest.raises(AssertionError, match="do not report the primary as down"):
        follow(own, promote)
    if is_slow:  # each command takes 1 ms to load, and the sentinels give up on the replicas after 30 s
        own.exec(1, "yes INCR n | head -n 80000 | redis-cli --pipe")
        own.set_on_sentinels("quorum 4")  # the container's first restart can take long enough for a failover
    workload = Workload(own)
    with workload.promises(leaders_stay=False):
        damage(own, 1)
        workload.wait_for_work()
        own.cluster.attempt("kubectl exec lockfence-1 -- redis-cli SHUTDOWN NOW")  # this ends the exec too
        own.wait_for_log(1, "Bad file format reading the append only file")
        if is_slow:
            own.set_on_sentinels("quorum 2")
            sentinels_log("no-good-slave")
        else:
            workload.wait_for_work()
        follow(own, save)
        follow(own, delete)
        if is_slow:
            own.wait_for_log(1, inline("the sentinels must", TASKS_PAGE))
            until("a replica is promoted", lambda: own.cluster.attempt(promote).stdout == "done\n", 60)
        follow(own, wait)
    assert own.primary() != 1
    own.check_with_doctor()


@pytest.mark.parametrize(
    ("own", "dbfilename"), [("safe valkey-9.1", None), ("safe redis-8.8 tls", "locks.rdb")], ids=["default", "renamed"]
)
def test_the_only_sound_replica_gives_its_data_to_the_others(own, dbfilename):
    (copy,) = task("Only one pod is healthy")
    _, stop, restore, start, _, _ = task("Restore a backup")
    if dbfilename:
        copy = copy.replace("dump.rdb", dbfilename)
    own.install(options=f"--set config.dbfilename={dbfilename}" if dbfilename else "")
    own.wait_until_ready()
    own.make_primary(0)
    own.ask(0, "LOCK.ACQUIRE lock:kept test/1 3600000")
    own.ask(0, "-p 26379 ACL SETUSER default -sentinel")  # as in a power cut, there is no hand-over
    damage_and_restart_all(own, [0, 1])
    own.wait_for_log(2, "Ready to accept")
    follow(own, copy)
    follow(own, f"{stop.strip()} --force-conflicts")
    assert follow(own, restore) == THREE_TIMES
    follow(own, start)
    assert {own.ask(n, "EXISTS lock:kept after-the-damage") for n in PODS} == {"2"}
    own.check_that_locks_work()


@on("safe redis-8.8")
@pytest.mark.parametrize("services", ["0", "{1,2}"], ids=["primary", "replicas"])
def test_a_deleted_service_is_replaced(own, services):
    own.install()
    own.wait_until_ready()
    own.make_primary(0)
    with Workload(own).promises(leaders_stay=False):
        own.cluster.sh(f"kubectl delete service lockfence-{services}")
        follow(own, *task("Replace a deleted Service"))
    assert sorted(own.ask(n, "ROLE").split()[0] for n in PODS) == ["master", "slave", "slave"]
    own.check_with_doctor()
    follow(own, *task("Fail over"))
