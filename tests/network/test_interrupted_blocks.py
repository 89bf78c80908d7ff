"""The blocks of docs/maintenance.md leave the servers safe when they are interrupted, or when a command fails."""

import signal
from contextlib import closing, suppress

import pytest
import redis

from fleet import PASSWORD, ClusterFleet, SentinelFleet, Unit
from hosts import Network
from setups import observe
from terminal import Stopped, Terminal

CTRL_C = "kill -INT 0"  # a terminal signals the whole job
LOST_REPLY = "return 1"
FAILOVER, RESTART, MOVE = "Fail over with Sentinel", "Restart the servers", "Move a replica to another shard"
FOREVER_MS = 600_000  # a pause that only the block can end


def setting_of(server: Unit, name: str) -> str:
    return server.redis.config_get(name)[name]


@pytest.mark.parametrize("wait_ms", [0, 15_000])
def test_a_failover_ends_its_pause(network: Network, wait_ms: int) -> None:
    fleet = SentinelFleet(network, f"lockfence.replica-wait-ms {wait_ms}", sentinel_password="other")
    with closing(Terminal(fleet, sentinel_password="other")) as terminal:
        old = fleet.primary()
        terminal.after("CLIENT PAUSE", LOST_REPLY)
        with pytest.raises(Stopped):
            terminal.follow(FAILOVER, pause_ms=FOREVER_MS)
        token = observe(lambda: try_lock(old, "me/1"))
        assert setting_of(old, "repl-ping-replica-period") == "1"

        terminal.after("SENTINEL FAILOVER", CTRL_C)
        with suppress(Stopped):
            terminal.follow(FAILOVER, pause_ms=FOREVER_MS)
        with pytest.raises(redis.ReadOnlyError):
            old.ask("LOCK.ACQUIRE", "{a}lock", "other/2", FOREVER_MS)
        assert setting_of(old, "repl-ping-replica-period") == "1"
        assert "replicaof" in old.config()
        observe(lambda: fleet.primary() is not old)
        assert observe(lambda: try_lock(fleet.primary(), "me/1")) == token


def test_a_failover_checks_its_logins_and_files_first(network: Network) -> None:
    fleet = SentinelFleet(network, f"user operator on >{PASSWORD} ~* &* +@all", sentinel_password="other")
    with closing(Terminal(fleet, sentinel_password="other")) as terminal:
        old, replica = fleet.primary(), fleet.replicas()[0]
        terminal.paste("user=operator sentinel_user=operator")
        with pytest.raises(Stopped, match="check the users and passwords"):
            terminal.follow(RESTART, server=replica)

        terminal.paste("sentinel_user=default")
        replica.ask("ACL", "SETUSER", "operator", "-config|rewrite")
        with pytest.raises(Stopped, match=f"{replica} cannot save a new role"):
            terminal.follow(FAILOVER)
        assert fleet.primary() is old


def try_lock(server: Unit, owner: str) -> int | None:
    with suppress(redis.ResponseError):
        return server.ask("LOCK.ACQUIRE", "{a}lock", owner, FOREVER_MS)
    return None


def test_a_restart_restores_the_setting(network: Network) -> None:
    fleet = SentinelFleet(network)
    with closing(Terminal(fleet)) as terminal:
        primary, replica = fleet.primary(), fleet.replicas()[0]
        with pytest.raises(Stopped, match="not a running replica"):
            terminal.follow(RESTART, server=primary)
        assert primary.is_up

        for mishap in (LOST_REPLY, CTRL_C):
            terminal.after("replica-wait-ms 100", mishap)
            with suppress(Stopped):
                terminal.follow(RESTART, server=replica)
            assert fleet.setting(primary) == 15_000
            replica.start()
            terminal.paste(f"await is_back {replica}")

        # The unit's name is that of another service, so the server goes on running.
        terminal.after("replica-wait-ms 100", "echo lowered >&2")
        terminal.paste("unit=redis-sentinel")
        with pytest.raises(Stopped, match="still runs") as stopped:
            terminal.follow(RESTART, server=replica)
        assert "lowered" not in str(stopped.value)


def test_a_replica_whose_move_is_interrupted_is_not_elected(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=8)
    with closing(Terminal(fleet)) as terminal:
        primary, (counted,), busier = fleet.primary(), fleet.replicas(), fleet.other_primaries[0]
        moved = fleet.start_node()
        for new in (moved, fleet.start_node()):
            terminal.follow("Add a replica to a shard", primary=busier, new=new)
        busier.redis.set("{b}data", "x" * 2_000_000)  # its offset now outranks that of the counted replica
        token = observe(lambda: try_lock(primary, "me/1"))

        fleet.slow_down(600)
        terminal.after("CLUSTER MEET", CTRL_C)
        with pytest.raises(Stopped):
            terminal.follow(MOVE, server=moved, target=primary)
        terminal.undisturbed()
        follows = f"slave,nofailover {primary.ask('CLUSTER', 'MYID')}"
        observe(lambda: all(follows in server.ask("CLUSTER", "NODES") for server in fleet.servers))
        counted.redis.config_set("rdb-key-save-delay", 0)
        moved.redis.config_set("rdb-key-save-delay", 0)
        primary.stop(signal.SIGKILL)

        observe(lambda: fleet.primary() is not primary)
        assert fleet.primary() is counted
        assert observe(lambda: try_lock(counted, "me/1")) == token
        observe(lambda: moved in fleet.replicas())
        terminal.follow(MOVE, server=moved, target=counted)
        assert setting_of(moved, "cluster-replica-no-failover") == "no"
