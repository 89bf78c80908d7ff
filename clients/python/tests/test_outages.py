"""Servers that hang, go away, or are replaced."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio
import valkey
from servers import eventually, free_port, module, state
from test_threads import info, is_free
from test_topology import use

import lockfence.asyncio
from lockfence import Lockfence, LockLost, NoQuorum


def test_a_wait_and_a_release_outlast_an_outage(start, name):
    server = start("appendonly yes", "appendfsync always")
    locks = Lockfence(server.client())
    with ThreadPoolExecutor(1) as threads:
        with locks.lock(name, 600):
            waiting = threads.submit(locks.lock(name, timeout=0.5, renew=False).acquire)
            eventually(lambda: info(server, name)["waiters"])
            server.kill()
        time.sleep(1)
        server.start()
        assert waiting.result()


@pytest.mark.usefixtures("unhurried")
def test_a_wait_that_ends_during_a_quarantine_names_it(start, name):
    server = start(f"loadmodule {module()}", "lockfence.quarantine-ms 600000", plain=True)
    with pytest.raises(NoQuorum, match="QUARANTINE"):
        Lockfence(server.client()).lock(name).acquire(blocking_timeout=0.2)
    for_tasks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port))
    with pytest.raises(NoQuorum, match="QUARANTINE"):
        asyncio.run(for_tasks.lock(name).acquire(blocking_timeout=0.2))


def test_idle_connections_were_closed(start, name):
    server = start()
    admin, locks = server.client(), Lockfence(server.client())

    async def main():
        for_tasks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port))
        for _ in range(2):
            with locks.lock(name, blocking=False):
                admin.client_kill_filter(_type="normal")
            async with for_tasks.lock(name, blocking=False):
                admin.client_kill_filter(_type="normal")
            assert is_free(server, name)

    asyncio.run(main())


@pytest.mark.long
def test_a_hung_server_holds_up_no_other(start, locks, name):
    hung = start()
    there = Lockfence(hung.client())

    def wait(number):
        with pytest.raises(NoQuorum):
            there.lock(f"lock:{number}").acquire(blocking_timeout=0.5)

    # The server is blamed only after a renewal for which this process has woken on time. This TTL leaves several.
    with locks.lock(name, 6) as healthy:
        with pytest.raises(LockLost, match=f"{hung.port}/0"), there.lock(name, 6) as doomed:
            hung.pause()
            with ThreadPoolExecutor(100) as threads:
                list(threads.map(wait, range(100)))
            eventually(lambda: doomed.lost)
        assert healthy.owned()


def replicated(primary):
    return primary.client().info("replication").get("slave0", {}).get("state") == "online"


def assert_locks_follow(client, old, new, fail_over):
    """A holder keeps its lock, and a waiter gets one that is released on the new primary."""
    locks, rival = Lockfence(client), old.client().pipeline(transaction=False)
    with ThreadPoolExecutor(1) as threads, locks.lock("{a}held", 60) as held:
        held.write("{a}k", "old")
        assert rival.execute_command("LOCK.ACQUIRE", "{a}wanted", "rival", 600_000).wait(1, 0).execute()[1] >= 1
        waiting = threads.submit(locks.lock("{a}wanted", 30, renew=False).acquire, blocking_timeout=100)
        eventually(lambda: info(old, "{a}wanted")["waiters"])
        fail_over()
        eventually(lambda: "cmdstat_fence.check" in new.client().info("commandstats"))
        eventually(lambda: info(new, "{a}wanted")["waiters"])
        new.client().execute_command("LOCK.RELEASE", "{a}wanted", "rival")
        assert waiting.result()
        with held.transaction() as tx:
            tx.call("SET", "{a}k", "new")
    assert new.client().get("{a}k") == b"new" and is_free(new, "{a}held")
    return locks


@pytest.mark.long
@pytest.mark.parametrize("old_primary", ["answers", "hangs"])
def test_sentinel(start, old_primary):
    old = start()
    new = start(f"replicaof 127.0.0.1 {old.port}")
    if old_primary == "answers":
        for server in (old, new):
            server.client().config_set("lockfence.replica-wait-ms", 0)  # or it would miss its replica, and refuse
    else:
        spare = start(f"replicaof 127.0.0.1 {old.port}", "replica-priority 0")  # or the new primary would pause
        eventually(lambda: spare.client().info("replication")["master_link_status"] == "up")
    eventually(lambda: replicated(old))
    old.client().execute_command("ACL", "SETUSER", "default", "-slaveof", "-replicaof")  # it never learns
    monitor = (f"sentinel monitor main 127.0.0.1 {old.port} 1", "sentinel down-after-milliseconds main 3000")
    sentinel, hung = start(*monitor, sentinel=True), start(sentinel=True)
    eventually(lambda: any(each["master-link-status"] == "ok" for each in sentinel.client().sentinel_slaves("main")))
    eventually(lambda: old_primary == "answers" or state(old) == "ok")
    hung.pause()
    addresses = [("127.0.0.1", each.port) for each in (hung, sentinel)]
    settings = {"socket_timeout": 2, "retry": None}
    use(valkey.Sentinel(addresses[1:]).master_for("main"), "valkey")
    client = redis.Sentinel(addresses, sentinel_kwargs=settings).master_for("main")

    def fail_over():
        if old_primary == "hangs":
            old.pause()
        else:
            sentinel.client().execute_command("SENTINEL", "FAILOVER", "main")
        eventually(lambda: sentinel.client().sentinel_masters()["main"]["port"] == new.port)

    with assert_locks_follow(client, old, new, fail_over).lock("later") as lock:
        lock.write("k", "through the user's client")
    assert new.client().exists("k")


@pytest.mark.long
def test_a_cluster_whose_primary_hangs(start):
    bus = free_port()
    old, new = (start("cluster-enabled yes", f"cluster-port {port}") for port in (bus, free_port()))
    old.client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    old.client().execute_command("CLUSTER", "SET-CONFIG-EPOCH", 1)  # after a collision, the takeover could only tie
    new.client().execute_command("CLUSTER", "MEET", "127.0.0.1", old.port, bus)
    eventually(lambda: new.client().execute_command("CLUSTER", "SLOTS"))
    new.client().execute_command("CLUSTER", "REPLICATE", old.client().execute_command("CLUSTER", "MYID"))
    eventually(lambda: len(old.client().execute_command("CLUSTER", "SLOTS")[0]) == 4 and replicated(old))

    def fail_over():
        old.pause()
        new.client().execute_command("CLUSTER", "FAILOVER", "TAKEOVER")

    assert_locks_follow(redis.RedisCluster("127.0.0.1", old.port), old, new, fail_over)
