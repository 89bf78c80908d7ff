"""Locks whose server has lost them in a crash or an eviction. All libraries go through the same fault at once."""

from collections.abc import Callable

import pytest
from scenario import HOUR, at_once, let_go, on, raises
from servers import eventually
from topologies import Quorum, Single, Topology, as_map
from worker import Conversation, Failed

Workers = dict[str, Conversation]
LOST_IN_A_CRASH = "^LockLost.*restart"


class WithLeaseFile(Topology):
    """Only these scenarios share its servers and workers."""

    def start(self, *lines, **options):
        return super().start("lockfence.lease-file yes", "maxmemory-policy allkeys-random", *lines, **options)


class CrashingSingle(WithLeaseFile, Single):
    pass


class CrashingQuorum(WithLeaseFile, Quorum):
    pass


def crash(topology: Topology) -> None:
    for server in topology.primaries:
        server.kill()
    for server in topology.primaries:
        topology.clients[server].close()
        server.start()


def evict(topology: Topology) -> None:
    topology.ask("CONFIG", "SET", "maxmemory", 1)
    eventually(lambda: not any(topology.ask("DBSIZE")))
    topology.ask("CONFIG", "SET", "maxmemory", 0)


def acquire_everywhere(topology: Topology, me: Conversation, name: str) -> None:
    me.acquire(name=name, ttl=HOUR)
    eventually(lambda: topology.count(name, "holders") == len(topology.primaries))


def await_connection(me: Conversation, name: str) -> None:
    """A waiting acquire outlasts the connections that a crash has closed."""
    me.acquire(name=f"{name} connect")
    let_go(me)


def error_of_resume(me: Conversation, text: str) -> str:
    """It repeats a `resume` whose outcome is unknown, as the manual says."""

    def try_once() -> str | None:
        with pytest.raises(Failed) as failure:
            me.resume(text=text)
        return str(failure.value) if str(failure.value).startswith("LockLost") else None

    return eventually(try_once)


def has_stand_ins(topology: Topology, name: str) -> bool:
    return all(as_map(reply)["owner"].startswith("stand-in/") for reply in topology.ask("LOCK.INFO", name))


@pytest.mark.new_rule
@on(CrashingSingle, CrashingQuorum)
@pytest.mark.parametrize("fault", [crash, evict])
def test_a_lost_resume_frees_only_its_own_stand_in(
    topology: Topology, workers: Workers, name: str, fault: Callable[[Topology], None]
):
    """After a crash or an eviction, a lost `resume` lets its task acquire at once, but never frees a winner's lock."""
    texts = {}

    @at_once(workers, name)
    def _(me, name):
        for lock in (f"{name} queued", f"{name} resumed"):
            acquire_everywhere(topology, me, lock)
            texts[lock] = me.detach()
        _, _, owner, *_ = texts[f"{name} resumed"].split(".")
        assert all(topology.ask("LOCK.EXTEND", f"{name} resumed", bytes.fromhex(owner), HOUR, "OWNER", "winner/1"))

    fault(topology)
    assert all(has_stand_ins(topology, lock) for lock in texts)

    @at_once(workers, name)
    def _(me, name):
        queued, resumed = f"{name} queued", f"{name} resumed"
        await_connection(me, name)
        error_of_resume(me, texts[resumed])
        assert "restart" in error_of_resume(me, texts[queued])
        me.acquire(name=queued, ttl=HOUR, wait=0)
        error_of_resume(me, texts[queued])
        assert has_stand_ins(topology, resumed)
        assert topology.count(queued, "holders") > len(topology.primaries) / 2
        me.release()


@pytest.mark.new_rule
@on(CrashingSingle, CrashingQuorum)
def test_a_loss_in_a_crash_blames_no_other_client(topology: Topology, workers: Workers, name: str):
    """If the server no longer has a lease, the reason for the loss names a restart as a possible cause."""

    @at_once(workers, name)
    def _(me, name):
        acquire_everywhere(topology, me, name)

    crash(topology)

    @at_once(workers, name)
    def _(me, name):
        eventually(me.lost)
        with raises(LOST_IN_A_CRASH):
            me.detach()  # some libraries' `release` does not report a loss
        let_go(me)
        await_connection(me, name)
