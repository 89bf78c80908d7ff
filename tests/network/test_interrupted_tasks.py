"""The tasks of lockfence-maintain leave the servers safe when they are interrupted, or when a command fails."""

import signal
from contextlib import closing, suppress

import pytest
import redis
from fleet import PASSWORD, ClusterFleet, SentinelFleet, Unit
from hosts import Network
from manual import host_command
from setups import observe
from terminal import Stopped, Terminal

CTRL_C = "kill -INT 0"  # a terminal signals the whole job
LOST_REPLY = "return 1"
# As if the connection had closed after the packet's first command. The last argument is --pipe.
TORN_PACKET = 'command redis-cli "${@:1:$#-1}" CONFIG SET lockfence.replica-wait-ms 100; return 1'
FAILOVER, RESTART, MOVE = "Fail over with Sentinel", "Restart the servers", "Move a replica to another shard"
FOREVER_MS = 600_000  # a pause that only the script can end


def setting_of(server: Unit, name: str) -> str:
    return server.redis.config_get(name)[name]


@pytest.mark.parametrize("wait_ms", [0, 15_000])
def test_a_failover_ends_its_pause(network: Network, wait_ms: int) -> None:
    fleet = SentinelFleet(network, f"lockfence.replica-wait-ms {wait_ms}", sentinel_password="other")
    fleet.tolerate_pauses()
    with closing(Terminal(fleet)) as terminal:
        old = fleet.primary()
        terminal.after("CLIENT PAUSE", LOST_REPLY)
        with pytest.raises(Stopped):
            terminal.follow(FAILOVER, options=f"--pause-ms {FOREVER_MS}")
        token = observe(lambda: old.try_lock("me/1"))
        assert setting_of(old, "repl-ping-replica-period") == "1"

        terminal.after("SENTINEL FAILOVER", CTRL_C)
        with suppress(Stopped):
            terminal.follow(FAILOVER, options=f"--pause-ms {FOREVER_MS}")
        with pytest.raises(redis.ReadOnlyError):
            old.ask("LOCK.ACQUIRE", "{a}lock", "other/2", FOREVER_MS)
        assert setting_of(old, "repl-ping-replica-period") == "1"
        assert "replicaof" in old.config()
        observe(lambda: fleet.primary() is not old)
        assert observe(lambda: fleet.primary().try_lock("me/1")) == token


def test_a_failover_checks_its_logins_and_files_first(network: Network) -> None:
    fleet = SentinelFleet(network, f"user operator on >{PASSWORD} ~* &* +@all", sentinel_password="other")
    with closing(Terminal(fleet)) as terminal:
        old, replica = fleet.primary(), fleet.replicas()[0]
        with pytest.raises(Stopped, match="check the users and passwords"):
            terminal.follow(RESTART, replica, options="--user operator --sentinel-user operator")

        replica.ask("ACL", "SETUSER", "operator", "-config|rewrite")
        with pytest.raises(Stopped, match=f"{replica} cannot save a new role"):
            terminal.follow(FAILOVER, options="--user operator")
        assert fleet.primary() is old


def test_a_restart_restores_the_setting(network: Network) -> None:
    fleet = SentinelFleet(network)
    with closing(Terminal(fleet)) as terminal:
        primary, replica = fleet.primary(), fleet.replicas()[0]
        with pytest.raises(Stopped, match="not a running replica"):
            terminal.follow(RESTART, primary)
        assert primary.is_up

        for mishap in (TORN_PACKET, CTRL_C):
            terminal.after("--pipe", mishap)
            with suppress(Stopped):
                terminal.follow(RESTART, replica)
            assert fleet.setting(primary) == 15_000
            replica.start()
            fleet.await_replicas()

        # The unit's name is that of another service, so the server goes on running.
        terminal.after("--pipe", "echo lowered >&2")
        with pytest.raises(Stopped, match="still runs") as stopped:
            terminal.follow(RESTART, replica, options="--unit redis-sentinel")
        assert "lowered" not in str(stopped.value)
        assert setting_of(replica, "shutdown-on-sigterm") == "default"


def test_a_primary_restores_its_setting_without_the_script(network: Network) -> None:
    fleet = SentinelFleet(network)
    with closing(Terminal(fleet)) as terminal:
        primary, replica = fleet.primary(), fleet.replicas()[0]
        terminal.after("--pipe", "kill -KILL 0")
        with pytest.raises(Stopped):
            terminal.paste(f'lockfence-maintain stop {replica} --sentinels "$sentinels"')
        assert not replica.is_up
        assert fleet.setting(primary) == 15_000


def test_a_failed_login_is_an_error(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = SentinelFleet(network)
    replica, ssh = fleet.replicas()[0], fleet.ssh
    reboot = host_command("reboot the host")
    with closing(Terminal(fleet)) as terminal:
        monkeypatch.setattr(fleet, "ssh", lambda *_: 255)
        with pytest.raises(Stopped, match="cannot log in"):
            terminal.follow(RESTART, replica, options=reboot)
        assert setting_of(replica, "shutdown-on-sigterm") == "default"

        monkeypatch.setattr(fleet, "ssh", lambda *login: ssh(*login) if replica.is_up else 255)
        with pytest.raises(Stopped, match=r"cannot log in.*start it yourself"):
            terminal.follow(RESTART, replica, options=reboot)
        replica.start()

        monkeypatch.setattr(fleet, "ssh", lambda host, command: 255 if "start" in command else ssh(host, command))
        with pytest.raises(Stopped, match=r"SSH to .* has failed.*start it yourself"):
            terminal.follow(RESTART, replica)


def test_a_replica_whose_move_is_interrupted_is_not_elected(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=8)
    with closing(Terminal(fleet)) as terminal:
        primary, (counted,), busier = fleet.primary(), fleet.replicas(), fleet.other_primaries[0]
        moved = fleet.start_node()
        for new in (moved, fleet.start_node()):
            terminal.follow("Add a replica to a shard", new, busier)
        busier.redis.set("{b}data", "x" * 2_000_000)  # its offset now outranks that of the counted replica
        token = observe(lambda: primary.try_lock("me/1"))

        fleet.slow_down(600)
        terminal.after("CLUSTER MEET", CTRL_C)
        with pytest.raises(Stopped):
            terminal.follow(MOVE, moved, primary)
        terminal.undisturbed()
        follows = f"slave,nofailover {primary.ask('CLUSTER', 'MYID')}"
        observe(lambda: all(follows in server.ask("CLUSTER", "NODES") for server in fleet.servers))
        counted.redis.config_set("rdb-key-save-delay", 0)
        moved.redis.config_set("rdb-key-save-delay", 0)
        primary.stop(signal.SIGKILL)

        observe(lambda: fleet.primary() is not primary)
        assert fleet.primary() is counted
        assert observe(lambda: counted.try_lock("me/1")) == token
        observe(lambda: moved in fleet.replicas())
        terminal.follow(MOVE, moved, counted)
        assert setting_of(moved, "cluster-replica-no-failover") == "no"
