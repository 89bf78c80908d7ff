"""The metrics and alerts that carry a lock's name."""

import os
from collections.abc import Iterable
from pathlib import Path
from subprocess import PIPE

import pytest
from clocks import HOUR, LONG_TTL_MS, MINUTE, Clock
from scraping import PAGE, Prometheus, documented_permissions, exported, watching
from support import WAIT_SECONDS, Server, documented, running, sh

LABELS = {
    b"lock:{acct:42}": "lock:{acct:42}",
    b"7:a b\"c'$1{{.}}]%[": "7:a b\"c'$1{{.}}]%[",
    "é\u0800日\ud7ff\ue000🔒\U00040000\U0010ffff".encode(): "é\u0800日\ud7ff\ue000🔒\U00040000\U0010ffff",
    b"\0\r\n\x1b[2J\x7f\xc2\x9b": r"\x00\x0d\x0a\x1b[2J\x7f\xc2\x9b",
    b"\xff": r"\xff",
    rb"\xff": r"\x5cxff",
    b"cut \xe6\x97": r"cut \xe6\x97",
    b"overlong \xc0\xaf\xe0\x80\xaf\xf0\x80\x80\xaf": r"overlong \xc0\xaf\xe0\x80\xaf\xf0\x80\x80\xaf",
    b"surrogate \xed\xa0\x80": r"surrogate \xed\xa0\x80",
    b"too high \xf4\x90\x80\x80": r"too high \xf4\x90\x80\x80",
    b"stray \xc3\xa9\xa9\x1b\x80": r"stray é\xa9\x1b\x80",
    b"": "",
}


def hold(server: Server, names: Iterable[str | bytes]) -> None:
    for name in names:
        assert server.client.execute_command("LOCK.ACQUIRE", name, "alice/1", LONG_TTL_MS)


def be_refused(server: Server, names: Iterable[str | bytes]) -> None:
    requests = server.client.pipeline(transaction=False)
    for name in names:
        requests.execute_command("LOCK.ACQUIRE", name, "bob/1", 1000)
    assert not any(requests.execute())


def locks_of(metric: str, values: dict[str, float]) -> dict[str, float]:
    prefix = f"lockfence_lock_{metric}:0:"
    return {key.removeprefix(prefix): value for key, value in values.items() if key.startswith(prefix)}


def firing(prometheus: Prometheus) -> set[tuple[str, str]]:
    """Every alert that has fired so far, with its lock."""
    prometheus.catch_up()
    alerts = prometheus.series('last_over_time(ALERTS{alertstate="firing"}[1h])')
    return {(labels["alertname"], labels.get("lock", "")) for labels, _ in alerts}


def test_any_name_reaches_the_alert_as_text(usr: Path, shifted_server: Server, clock: Clock, tmp_path: Path) -> None:
    hold(shifted_server, LABELS)
    clock.advance(HOUR)
    with watching(usr, shifted_server, tmp_path) as prometheus:
        be_refused(shifted_server, LABELS)
        assert firing(prometheus) == {("LockfenceHolderHung", label) for label in LABELS.values()}
        for alert in prometheus.ask("alerts")["alerts"]:
            assert f"The holder of {alert['labels'].get('lock', '')} on " in alert["annotations"]["summary"]


def test_the_series_are_bounded_and_keep_the_worst_locks(usr: Path, shifted_server: Server, clock: Clock) -> None:
    hung, crowd = "lock:hung", [f"lock:{number}" for number in range(2000)]
    hold(shifted_server, [hung])
    clock.advance(HOUR)
    hold(shifted_server, crowd)
    clock.advance(2 * MINUTE)
    be_refused(shifted_server, [hung, *crowd, *crowd[:10] * 300, *crowd[10:20] * 200])

    values = exported(usr, shifted_server)
    assert set(locks_of("refusals_per_second", values)) == set(crowd[:10])
    held_ms = locks_of("held_ms", values)
    assert len(held_ms) <= 512
    assert held_ms[hung] > HOUR * 1000


def test_many_leaders_do_not_hide_a_hung_job(usr: Path, shifted_server: Server, clock: Clock) -> None:
    leaders = [f"lock:leader:{shard}" for shard in range(256)]
    for names in leaders, ["lock:nightly"]:
        hold(shifted_server, names)
        clock.advance(24 * HOUR)
    be_refused(shifted_server, [*leaders, "lock:nightly"])
    assert "lock:nightly" in locks_of("held_ms", exported(usr, shifted_server))


def test_names_that_are_truncated_alike_show_the_longer_hold(usr: Path, shifted_server: Server, clock: Clock) -> None:
    names = ["x" * 10_000 + end for end in "abc"]
    for name in names[1], names[0], names[2]:
        hold(shifted_server, [name])
        clock.advance(HOUR)
    be_refused(shifted_server, names)
    [held_ms] = locks_of("held_ms", exported(usr, shifted_server)).values()
    assert held_ms >= 3 * HOUR * 1000


def test_the_documented_user_sees_the_locks_that_it_may_read(
    usr: Path, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDIS_USER", "exporter")
    monkeypatch.setenv("REDIS_PASSWORD", "secret")
    server.client.execute_command("ACL SETUSER", "exporter", "on", ">secret", *documented_permissions())
    hold(server, ["lock:a", "private"])
    be_refused(server, ["lock:a", "private"] * 100)
    assert list(locks_of("refusals_per_second", exported(usr, server))) == ["lock:a"]


def test_a_long_hold_is_reported_for_ten_minutes(usr: Path, shifted_server: Server, clock: Clock) -> None:
    hold(shifted_server, ["lock"])
    clock.advance(HOUR)
    be_refused(shifted_server, ["lock"])
    clock.advance(7 * MINUTE)
    assert list(locks_of("held_ms", exported(usr, shifted_server))) == ["lock"]
    clock.advance(3 * MINUTE)
    assert locks_of("held_ms", exported(usr, shifted_server)) == {}


def test_only_a_hung_job_and_a_stuck_lock_fire_beside_a_leader(
    usr: Path, shifted_server: Server, clock: Clock, tmp_path: Path
) -> None:
    server = shifted_server
    environment = {"PATH": f"{usr}/bin:{os.environ['PATH']}", "LOCKFENCE_NODES": server.url}
    cron_line = documented("lockfence run --lock lock:nightly", "program.md").replace("--wait 1m", "--wait 200ms")
    # The clock jumps between two renewals.
    long_run = "exec " + cron_line.replace("--ttl 6m", "--ttl 100h")
    job = tmp_path / "nightly.sh"
    job.write_text("#!/bin/sh\necho started\ncat\n")
    job.chmod(0o755)

    def run_cron_line() -> str:
        return sh(cron_line + " </dev/null", tmp_path, **environment)

    def wait_behind_a_holder(name: str) -> None:
        hold(server, [name])
        server.start_waiting(name)

    def starting_a_long_run():
        return running("sh", "-c", long_run, cwd=tmp_path, env=environment, stdin=PIPE, stdout=PIPE, text=True)

    with watching(usr, server, tmp_path, documented("metric_relabel_configs", PAGE)) as prometheus:
        wait_behind_a_holder("lock:leader")

        assert run_cron_line() == "started\n"
        assert run_cron_line() == ""
        clock.advance(24 * HOUR)
        be_refused(server, ["lock:leader"])

        with starting_a_long_run() as healthy:
            assert healthy.stdout.readline() == "started\n"
            assert run_cron_line() == ""
            clock.advance(50 * MINUTE)
            be_refused(server, ["lock:leader"])
            assert firing(prometheus) == set()
            healthy.communicate("", WAIT_SECONDS)
        clock.advance(23 * HOUR)

        with starting_a_long_run() as hung:
            assert hung.stdout.readline() == "started\n"
            wait_behind_a_holder("lock:leaderboard")
            clock.advance(24 * HOUR)
            assert run_cron_line() == ""
            alerts = firing(prometheus)
    assert alerts == {
        ("LockfenceHolderHung", "lock:nightly"),
        ("LockfenceHolderHung", "lock:leaderboard"),
        ("LockfenceLockStuck", "lock:leaderboard"),
    }
