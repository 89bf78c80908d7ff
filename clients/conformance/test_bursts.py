"""Many requests at once, which a library may defer. tests/network takes them through a failover."""

import re
import time
from collections import Counter
from contextlib import ExitStack, closing

import pytest
from releases import PREVIOUS, listed_permissions
from scenario import assert_bursts_work, on, raises
from servers import Server, eventually
from sharding_proxy import ShardingProxy
from topologies import Single, WithReplicaWait
from worker import LIBRARIES, SMALL, Failed


def errors_of_bursts(topology, worker):
    """The number of error replies to each of the module's commands. Drivers try commands of their own, too."""
    server = topology.clients[topology.primaries[0]]
    server.config_resetstat()
    errors = Counter()
    if worker.library in SMALL:  # before their first lock, they check the module with one request that it must refuse
        worker.acquire(name="first")
        worker.release()
        errors["lock.acquire"] -= 1
    assert_bursts_work(worker)
    assert set(server.info("errorstats")) <= {"errorstat_ERR", "errorstat_NOPERM"}
    for name, stats in server.info("commandstats").items():
        if name.startswith(("cmdstat_lock.", "cmdstat_fence.")):
            errors[name.removeprefix("cmdstat_")] += stats["failed_calls"] + stats["rejected_calls"]
    return +errors


@pytest.mark.parametrize("kind", [Single, WithReplicaWait])
def test_bursts_need_no_new_permission(launch, kind):
    """Concurrent exclusive locks cause no error replies with the ACL permissions of the previous release."""
    allowed = [*listed_permissions("connecting", "locks", "FENCE.CALL", release=PREVIOUS), "+incr"]
    for_replicas_and_test = ["+replconf", "+psync", "+acl|log", "+config|resetstat"]
    with kind() as topology:
        server = topology.clients[topology.primaries[0]]
        server.execute_command("ACL", "SETUSER", "default", "-@all", *allowed, *for_replicas_and_test)
        for library in LIBRARIES:
            assert not errors_of_bursts(topology, launch(library, topology)), library
            refused = {entry["object"] for entry in server.acl_log()}
            assert all(command.startswith("client|") for command in refused), (library, refused)


@on(WithReplicaWait)
def test_nothing_is_deferred_behind_a_proxy(topology, me):
    """Many concurrent writes work behind a proxy, and the library does not probe it for `DEFER` support."""
    with ExitStack() as stack:
        shards = [stack.enter_context(closing(Server(plain=True))) for _ in range(2)]
        proxy = stack.enter_context(closing(ShardingProxy(shards)))
        assert_bursts_work(me, port=proxy.port)
    # The last two show a library that there is no module, and that this is a proxy.
    assert proxy.refused <= {b"COMMAND", b"FENCE.ADVANCE", b"EVAL"}


@on(WithReplicaWait)
def test_the_error_in_a_pause_names_the_replica(topology, workers, name):
    """While locking pauses for a missing replica, an acquire fails with the outage error, which names that replica."""
    primary = topology.clients[topology.primaries[0]]
    with topology.hung_replica():
        eventually(lambda: primary.info("lockfence")["lockfence_replica_wait_state"] == "paused")
        for wait in (0, 1000):
            for worker in workers.values():
                worker.send("acquire", name=f"{name} {worker}", wait=wait)
            for worker in workers.values():
                with raises(f"^(?!LockHeld).*replica.*:{topology.replicas[0].port}"):
                    worker.result()


@pytest.mark.new_rule
@on(WithReplicaWait)
def test_a_pause_that_begins_during_a_wait_is_an_outage(topology, workers, name):
    """If a pause begins during a wait and the lock becomes free, the wait ends with the outage error."""
    for wait in (2000, 8000, 32_000):  # a longer one only if the machine was too slow to free the locks in time
        if errors := errors_of_waits_into_a_pause(topology, workers, f"{name} {wait}", wait):
            break
    assert errors and not [error for error in errors if not re.match("(?!LockHeld).*replica", error, re.DOTALL)]


def errors_of_waits_into_a_pause(topology, workers, name: str, wait: int) -> list[str] | None:
    """None if a wait may have ended while its lock was still held."""
    primary = topology.clients[topology.primaries[0]]
    names = {worker: f"{name} {worker}" for worker in workers.values()}
    releases = [topology.occupy(lock) for lock in names.values()]
    end = time.monotonic() + wait / 1000
    for worker, lock in names.items():
        worker.send("acquire", name=lock, wait=wait)
    for worker, lock in names.items():
        eventually(lambda worker=worker, lock=lock: topology.count(lock, "waiters") or worker.has_result())
    with topology.hung_replica():
        primary.client_kill_filter(_type="replica")
        eventually(lambda: primary.info("lockfence")["lockfence_replica_wait_state"] == "paused")
        for release in releases:
            release()
        is_in_time, errors = time.monotonic() < end, []
        for worker in names:
            with pytest.raises(Failed) as failure:
                worker.result()
            errors.append(str(failure.value))
    return errors if is_in_time else None
