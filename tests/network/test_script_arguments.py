"""The arguments of lockfence-maintain: wrong ones change nothing, and users, TLS and host names work."""

import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from fleet import PASSWORD, ClusterFleet, Fleet, SentinelFleet, Unit
from hosts import Network
from servers import eventually
from setups import observe
from terminal import Stopped, Terminal
from topologies import installed_server

CHANGES = {"config|set", "config|rewrite", "client|pause", "failover", "cluster|meet", "cluster|replicate"}


def assert_refused(fleet: Fleet, terminal: Terminal, errors: dict[str, str]) -> None:
    running = fleet.running()
    for server in running:
        server.redis.config_resetstat()
    for arguments, error in errors.items():
        with pytest.raises(Stopped, match=error) as stopped:
            terminal.paste(f"lockfence-maintain {arguments}")
        assert PASSWORD not in str(stopped.value)
        assert len(str(stopped.value).splitlines()) == 1, arguments
    assert fleet.running() == running
    for server in running:
        assert not CHANGES & {name.removeprefix("cmdstat_") for name in server.redis.info("commandstats")}


def ignore_link(primary: Unit, link: Unit) -> None:
    primary.redis.config_set("lockfence.ignored-replicas", str(link))
    eventually(lambda: primary.redis.info("lockfence")["lockfence_replicas_ignored"])


def test_wrong_arguments_under_sentinel_change_nothing(network: Network) -> None:
    fleet = SentinelFleet(network)
    fleet.await_replicas()
    primary, first, second = fleet.servers
    new = fleet.install_host(primary)
    one, two, _, added = fleet.sentinels
    fleet.retire(new.host)
    errors = {
        "": "name a task",
        "reboot": "must be a task",
        "restart": "takes one replica",
        f"restart {first} {second}": "takes one replica",
        f"restart {first} --sentinels": "needs a value",
        f"restart {first} --sentinels ''": "needs a value",
        f"restart {first} --sentinels {one}, {two}": "without spaces",
        f"restart {first} --sentinels '{one}, {two}'": "Name all",
        f"restart {first} --sentinels {one},{one},{one}": "twice",
        f"restart {first} --sentinels {primary}": "passwords|not a sentinel",
        f"restart {first} --sentinels $sentinels --master other": "one of: main",
        f"restart {first} --unit 'a; b'": "not the name of a systemd unit",
        f"restart {first} --dry-run": "no option --dry-run",
        f"restart {first} -a {PASSWORD}": "REDISCLI_AUTH",
        f"restart {first} --password={PASSWORD}": "REDISCLI_AUTH",
        f"restart {first} --user other": "check the users and passwords",
        f"restart redis://:{PASSWORD}@{first}": "without a scheme",
        f"restart {first.host}:70000": "a port is",
        f"restart {new}": "Connection refused",
        f"restart {one}": "is a sentinel",
        f"restart {primary}": "fail over first",
        "failover": "needs --sentinels",
        f"failover {first}": "sentinels monitor",
        f"failover {first} --sentinels $sentinels": "Sentinel chooses",
        "failover --sentinels $sentinels --pause-ms 10s": "milliseconds",
        f"replace-host {second} {new} --sentinels $sentinels": "in place of",
        f"replace-host {second.host}:6380 {new} --sentinels {one},{two},{added}": "two running replicas",
        f"replace-host {second} {first} --sentinels {one},{two},{added}": "runs already",
        f"add-replica {first} {primary}": "not a node of a cluster",
        f"ready -h {first.host}": "without -h",
    }
    replace = f"replace-host {second} {new} --sentinels {one},{two},{added}"
    tasks = ["failover --sentinels $sentinels", f"restart {first} --sentinels $sentinels", replace]
    with closing(Terminal(fleet)) as terminal:
        assert_refused(fleet, terminal, errors)
        ignore_link(primary, second)
        assert_refused(fleet, terminal, dict.fromkeys(tasks, "ignored-replicas"))


def test_wrong_arguments_in_a_cluster_change_nothing(network: Network) -> None:
    fleet = ClusterFleet(network, node_timeout=8)
    fleet.await_replicas(1)
    primary, replica, other, _ = fleet.servers
    new = fleet.start_node()
    errors = {
        f"add-replica {primary} {new}": "not an empty node",
        f"add-replica {other} {primary}": "not an empty node",
        f"add-replica {new} {replica}": "not a running primary",
        f"add-replica {replica} {other}": "use move-replica",
        f"move-replica {replica} {new}": "same cluster",
        f"remove-replica {replica} {primary}": "takes an id",
        f"remove-replica {'0' * 40} {primary}": "does not know",
        f"remove-replica {primary.ask('CLUSTER', 'MYID')} {other}": "fail over first",
        f"remove-replica {replica.ask('CLUSTER', 'MYID')} {replica}": "a node that stays",
    }
    tasks = [f"failover {replica}", f"add-replica {new} {primary}", f"move-replica {replica} {other}"]
    with closing(Terminal(fleet)) as terminal:
        assert_refused(fleet, terminal, errors)
        ignore_link(primary, replica)
        assert_refused(fleet, terminal, dict.fromkeys(tasks, "ignored-replicas"))


class SecuredFleet(SentinelFleet):
    """Its servers and sentinels speak only TLS, have host names, and have a user for the operator."""

    def __init__(self, network: Network) -> None:
        key, cert = network.folder / "key", network.folder / "cert"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
        # From Redis 8.12, sentinels and redis-cli verify the name or address that they connect to.
        hosts = "".join(f",DNS:host{number}.test,IP:192.0.2.{number}" for number in range(1, 10))
        request += f" -addext subjectAltName=IP:127.0.0.1{hosts}"
        subprocess.run([*request.split(), "-keyout", key, "-out", cert], check=True, capture_output=True)
        self._shared = [f"tls-key-file {key}", f"tls-cert-file {cert}", f"tls-ca-cert-file {cert}"]
        self._shared += ["port 0", "tls-replication yes", "user ops on >own ~* &* +@all"]
        self.options = f"--tls --cacert {cert} --cert {cert} --key {key} --user ops --sentinel-user=ops"
        super().__init__(network, sentinel_password="other")

    def environment(self) -> dict[str, str]:
        return super().environment() | {"REDISCLI_AUTH": "own", "SENTINEL_AUTH": "own"}

    def install_host(self, primary: Unit | None) -> Unit:
        server = super().install_host(primary)
        server.configure(*self._shared, "tls-port 6379")
        self.sentinels[-1].configure(*self._shared, "tls-port 26379")
        return server

    def ssh(self, address: str, command: list[str]) -> int:
        return super().ssh(next(host.address for host in self.network.hosts if host.name == address), command)


def test_the_script_works_with_valkey_cli_users_tls_and_host_names(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    valkey = Path(installed_server("valkey-9.1"))
    monkeypatch.setenv("REDIS_SERVER", str(valkey))
    fleet = SecuredFleet(network)
    fleet.await_replicas()
    old, replica, _ = fleet.servers
    with closing(Terminal(fleet)) as terminal:
        tools = network.folder / "tools"
        (tools / "valkey-cli").symlink_to(valkey.with_name("valkey-cli"))
        for name in ["lockfence-maintain", "bash", "grep", "paste", "sed", "sleep", "tail", "timeout", "tr", "wc"]:
            (tools / name).symlink_to(shutil.which(name, path=fleet.environment()["PATH"]))
        terminal.paste(f"PATH={tools} sentinels={','.join(server.host.name for server in fleet.servers)}")

        with pytest.raises(Stopped, match="does it need --tls"):
            terminal.follow("Restart the servers", replica.host.name)
        terminal.follow("Restart the servers", replica.host.name, options=fleet.options)
        terminal.follow("Fail over with Sentinel", options=fleet.options)
        assert fleet.primary() is not old
        observe(lambda: fleet.run(old.host, ["lockfence-maintain", "ready", *fleet.options.split()])[0] == 0)
