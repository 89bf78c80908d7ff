"""The life of three hosts with real apt, ssh and systemd. The tests run in this order, and `-k` can choose some."""

import os
import re
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from guests import Guest, Lan, repeat
from manual import blocks, host_command
from safe_setup import SafeSetup

(ADD_CHECKS,) = blocks("maintenance.md", "Rolling updates")
(BACKUP,) = blocks("administration.md", "Backups")
RESTART, FAILOVER = "Restart the servers", "Fail over with Sentinel"
DROP_INS = "/etc/systemd/system/redis-server.service.d"
SLOW = 20  # seconds: longer than lockfence.replica-wait-ms, and than a sentinel needs to notice a backup


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SafeSetup]:
    with closing(Lan(tmp_path_factory.mktemp("lan"))) as lan:
        yield SafeSetup(lan, Path(os.environ["LOCKFENCE_DEB"]).resolve())


@pytest.fixture(scope="module")
def plain(installed: SafeSetup) -> SafeSetup:
    """With data and a backup, but without the checks for rolling updates."""
    installed.configure()
    primary = installed.by_role()[0]
    installed.ask(primary, "MSET $(head -c 300000 /dev/urandom | base64 -w 200)")
    with installed.losing_nothing(), installed.slow_sync(primary, SLOW):
        primary.run(BACKUP)
    installed.ask(primary, "-p 26379 SENTINEL REPLICAS mymaster | grep ':0$'")
    return installed


@pytest.fixture(scope="module")
def setup(plain: SafeSetup) -> SafeSetup:
    plain.on_all(lambda guest: repeat(lambda: guest.run(ADD_CHECKS + "sync")))
    return plain


def await_state(guest: Guest, state: str) -> None:
    repeat(lambda: guest.run(f"systemctl show -P SubState redis-server\n# => {state}"))


def test_a_start_ends_with_debians_own_config(installed: SafeSetup) -> None:
    guest = installed.guests[2]
    repeat(lambda: guest.run(f"unset REDISCLI_AUTH SENTINEL_AUTH\n{ADD_CHECKS}"))
    guest.run("systemctl restart redis-server")
    guest.run(f"rm {DROP_INS}/rolling-update.conf; systemctl daemon-reload")
    assert "lockfence" not in guest.run("systemctl show -p ExecStartPost,ExecStop redis-server")


def test_a_restart_and_a_failover_after_a_backup(plain: SafeSetup) -> None:
    primary, replica, _ = plain.by_role()
    with plain.losing_nothing():
        plain.maintain(RESTART, replica)
        plain.maintain(FAILOVER)
    assert plain.by_role()[0] is not primary


def test_a_reboot_and_a_patch(setup: SafeSetup) -> None:
    primary, replica, _ = setup.by_role()
    boot = "cat /proc/sys/kernel/random/boot_id"
    before = replica.run(boot)
    primary.run("echo 'deb [trusted=yes] file:/srv/patched ./' >>/etc/apt/sources.list")
    with setup.losing_nothing():
        setup.maintain(RESTART, replica, options=host_command("reboot the host"))
        setup.maintain(FAILOVER)
        setup.maintain(RESTART, primary, options=host_command("install the system's patches"))
        replica.await_login()
    assert replica.run(boot) != before
    assert "+patched" in primary.run("dpkg-query --show redis-server")


def test_a_rolling_restart(setup: SafeSetup) -> None:
    primary, *replicas = setup.by_role()
    with setup.losing_nothing():
        with setup.slow_sync(primary, SLOW):
            for replica in replicas:
                replica.run("systemctl restart redis-server")
                setup.ask(replica, "INFO replication | grep master_link_status:up")
        primary.run("systemctl restart redis-server")
    replicas[0].run("journalctl -u redis-server | grep 'is in a full sync'")
    primary.run("journalctl -u redis-server | grep -E 'done: the primary is|is the primary, but'")
    assert setup.by_role()[0] is not primary


def test_a_server_that_dies_before_it_is_ready_is_restarted(setup: SafeSetup) -> None:
    primary, replica, _ = setup.by_role()
    with setup.losing_nothing():
        setup.ask(primary, "CONFIG SET repl-diskless-sync-delay 3600")
        replica.run("systemctl restart --no-block redis-server")
        await_state(replica, "start-post")
        replica.run("systemctl kill --signal KILL --kill-whom main redis-server")
        setup.ask(primary, "CONFIG SET repl-diskless-sync-delay 0")
        await_state(replica, "running")
    assert replica.run("systemctl show -P NRestarts redis-server") == "1"


def test_the_primary_loses_its_power_and_gets_its_address_a_minute_late(setup: SafeSetup) -> None:
    primary = setup.by_role()[0]
    with setup.losing_nothing():
        primary.cut_power()
        primary.power_on()
        primary.set_link("off")
        repeat(lambda: setup.run(f"grep -q 'Failed to start.*redis-se' {primary.console}"))
        time.sleep(60)
        primary.set_link("on")
        primary.await_login()
    # Emulated starts can be too slow to reach systemd's limit of five in 10 s, which those of a real host do reach.
    for unit in ("redis-server", "redis-sentinel"):
        assert primary.run(f"systemctl show -P RestartUSec {unit}") == "3s"


def test_all_hosts_lose_their_power(setup: SafeSetup) -> None:
    with setup.losing_nothing():
        for action in (Guest.cut_power, Guest.power_on, Guest.await_login):
            setup.on_all(action)


def damage_aof(guest: Guest) -> None:
    """After a full sync, Redis writes at its own offset instead of appending, and would overwrite a few zeros."""
    guest.run('head -c 4M /dev/zero >>"$(ls -t /var/lib/redis/appendonlydir/*.incr.aof | head -1)"')


def crash_into_a_loop(guest: Guest) -> None:
    log = "/var/log/redis/redis-server.log"
    guest.run(f"truncate -s 0 {log}; systemctl kill --signal KILL --kill-whom main redis-server")
    repeat(lambda: guest.run(f"[ $(grep -c 'Bad file format' {log}) -ge 2 ]"))


def test_a_damaged_aof_of_the_primary_and_of_a_replica(setup: SafeSetup) -> None:
    def set_quorum(votes: int) -> None:
        setup.on_all(lambda guest: setup.ask(guest, f"-p 26379 SENTINEL SET mymaster quorum {votes}"))

    def resync() -> None:
        repeat(lambda: damaged.run(look.replace("10.0.0.2 10.0.0.3", " ".join(map(str, healthy)))))
        assert "done" in damaged.run(set_aside.replace("10.0.0.2", setup.by_role()[0].address))
        damaged.run(start)
        repeat(lambda: damaged.run(check))

    stop, look, set_aside, start, check, force, *_ = blocks("recovery.md", "Repair a damaged AOF")
    damaged, *healthy = setup.by_role()
    # As with much data, a load takes 45 s. Two of them last until the sentinels have given up on the replicas.
    setup.run(f"yes INCR n | head -n 45000 | redis-cli -h {damaged} --pipe")
    damaged.run("echo key-load-delay 1000 >>/etc/redis/redis.conf")
    damage_aof(damaged)
    with setup.losing_nothing():
        set_quorum(4)  # an emulated restart can take long enough for a failover
        crash_into_a_loop(damaged)
        damaged.run(stop + "sed -i /^key-load-delay/d /etc/redis/redis.conf")
        set_quorum(2)
        logs = "cat /var/log/redis/redis-sentinel.log"
        repeat(lambda: setup.run(f"for ip in 10.0.0.{{1..3}}; do ssh root@$ip {logs}; done | grep no-good-slave"))
        repeat(lambda: damaged.run(force))
        resync()

    damage_aof(damaged)
    with setup.losing_nothing():
        crash_into_a_loop(damaged)
        damaged.run(stop)
        resync()


def test_damaged_aofs_on_all_hosts(setup: SafeSetup) -> None:
    _, _, set_aside, _, check, _, stop, truncate, start, resume, *_ = blocks("recovery.md", "Repair a damaged AOF")
    primary, *replicas = setup.by_role()
    setup.on_all(damage_aof)
    for guest in [*replicas, primary]:
        crash_into_a_loop(guest)
        guest.run(stop)
    name = re.findall(r"Bad file format.* (\S+\.incr\.aof)", primary.run("cat /var/log/redis/redis-server.log"))[-1]
    primary.run("echo y | " + truncate.replace("appendonly.aof.1.incr.aof", name))
    primary.run(start + resume)
    for replica in replicas:
        replica.run(set_aside.replace("10.0.0.2", primary.address) + start)
        repeat(lambda replica=replica: replica.run(check))
    with setup.losing_nothing():
        assert setup.by_role()[0] is primary


def test_a_restore(setup: SafeSetup) -> None:
    save_today, find_files, replace_files = blocks("administration.md", "Restore a backup")
    primary, *replicas = setup.by_role()
    setup.ask(primary, "SET day yesterday")
    primary.run(BACKUP)
    backup = primary.copy_out("backup.rdb")
    setup.ask(primary, "SET day today")

    primary.run(save_today)
    setup.on_all(lambda guest: guest.run(find_files + "systemctl stop redis-sentinel"))
    for guest in [*replicas, primary]:
        guest.run("systemctl stop redis-server")
    for guest in setup.guests:
        guest.copy_in(backup, backup.name)
        assert "\ndone" in guest.run(replace_files)
    for guest in [primary, *replicas]:
        guest.run("systemctl start --no-block redis-server")
    setup.on_all(lambda guest: guest.run("systemctl start redis-sentinel"))

    with setup.losing_nothing():
        setup.await_health()
        assert [setup.ask(guest, "GET day") for guest in setup.guests] == ["yesterday"] * 3
