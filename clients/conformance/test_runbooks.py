"""Follows the manual's procedures for a new CA, a damaged AOF and a fence that is too high.

The tests stop and start the servers themselves. tests/machines runs the steps that need systemd.
"""

import os
import re
import subprocess
from contextlib import ExitStack, closing
from functools import partial

import pytest
import redis
from safe_setup import PASSWORDS, ShippedServer, safe_setup, shipped
from servers import Server, eventually, free_port, module
from topologies import HOST, PATIENCE, Cluster, is_primary, succeeds
from worker import ROOT, TARGET

from lockfence import Fenced, Lockfence

CERTIFICATES = """
key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
echo subjectAltName=IP:127.0.0.1 >names
for age in old new; do
    openssl req -x509 $key -keyout ca-$age.key -out ca-$age.crt -subj /CN=$age
    openssl req $key -keyout $age.key -subj /CN=host |
        openssl x509 -req -CA ca-$age.crt -CAkey ca-$age.key -extfile names -out $age.crt
done
cp ca-old.crt ca.crt; cp old.crt my.crt; cp old.key my.key
"""
STEPS = ["cat ca-old.crt ca-new.crt >ca.crt", "cp new.crt my.crt; cp new.key my.key", "cp ca-new.crt ca.crt"]


def quoted(page, beginning):
    [text] = re.findall(f"`({beginning}.*?)`", (ROOT / "docs" / page).read_text())
    return text


def shell(script, folder, typed=""):
    env = {"PATH": f"{TARGET}/debug:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", script], cwd=folder, env=env, input=typed, text=True, check=True)


def test_locks_work_under_sentinel_after_each_step_towards_a_new_authority(tmp_path):
    shell(CERTIFICATES, tmp_path)
    reload = quoted("connecting.md", "CONFIG SET").replace("PATH", f"{tmp_path}/ca.crt")
    files = {"ca-cert": "ca.crt", "cert": "my.crt", "key": "my.key"}
    tls = ["tls-replication yes", *(f"tls-{kind}-file {tmp_path / file}" for kind, file in files.items())]
    port, sentinel_port = free_port(), free_port()
    monitor = f"sentinel monitor mymaster 127.0.0.1 {port} 1"
    address = f"rediss+sentinel://127.0.0.1:{sentinel_port}/mymaster"
    program = f"lockfence --node {address} --tls-ca ca.crt --tls-cert my.crt --tls-key my.key"
    with (
        closing(Server(*tls, f"tls-port {port}")) as server,
        closing(Server(*tls, f"tls-port {sentinel_port}", monitor, sentinel=True)) as sentinel,
    ):
        for step in STEPS:
            shell(step, tmp_path)
            server.client().execute_command(*reload.split())
            sentinel.kill()
            sentinel.start()
            eventually(lambda: sentinel.client().sentinel_master("mymaster")["runid"])
            shell(f"{program} run --lock lock:a --wait 30s -- true", tmp_path)


def write(client, name):
    token = client.execute_command("LOCK.ACQUIRE", f"lock:{name}", "me/1", 600_000)
    client.execute_command("FENCE.WRITE", f"lock:{name}", token, name, "written")
    return token


def section(heading, page="recovery.md"):
    return (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]


def steps(heading, page="recovery.md"):
    return re.findall(r"```sh\n(.*?)```", section(heading, page), re.DOTALL)


def follow(block, server, *others, **variables):
    """Runs a block on a server's host. `others` are 10.0.0.2 and 10.0.0.3, and their ports replace the addresses."""
    places = {
        "redis-cli ": f"redis-cli -p {server.port} ",
        "-h $": "-p $",
        "$primary 6379": f"{HOST} $primary",
        "/var/lib/redis": server.folder,
        "/usr/lib/redis/modules/liblockfence.so": module(),
        "/etc/redis/redis.conf": server.folder / "server.conf",
    } | {f"10.0.0.{number}": other.port for number, other in enumerate(others, 2)}
    for old, new in places.items():
        block = block.replace(old, str(new))
    env = {"PATH": f"{TARGET}/debug:{os.environ['PATH']}"} | variables
    command = ["bash", "-c", block]
    done = subprocess.run(command, env=env, input="y\n", capture_output=True, text=True, timeout=PATIENCE, check=False)
    print(done.stdout, done.stderr)
    return done.returncode == 0 and set(re.findall("# => (.*)", block)) <= set(done.stdout.splitlines())


def damage(server, text):
    """Zeroes a stopped server's AOF, beginning at this text. Returns the file that its next start complains about."""
    aof = max(server.folder.glob("appendonlydir/*.incr.aof"))
    data = aof.read_bytes()
    aof.write_bytes(data[: data.index(text)].ljust(len(data), b"\0"))
    start = subprocess.run(server.process.args, capture_output=True, text=True, timeout=PATIENCE, check=False)
    return re.search(quoted("operations.md", "Bad file format") + r" (?:\S+/)?(\S+\.aof)", start.stdout)[1]


@pytest.mark.parametrize(("text", "is_incomplete"), [(b"last/1", True), (b"plain value", False)])
def test_a_truncated_aof_keeps_what_came_before_the_damage(text, is_incomplete):
    _, truncate, _, resume = steps("Truncate the AOF")
    with closing(Server("appendonly yes", "appendfsync always")) as server:
        client = server.client()
        write(client, "rewritten")
        client.bgrewriteaof()
        eventually(lambda: not client.info("persistence")["aof_rewrite_in_progress"])
        write(client, "before")
        if is_incomplete:
            client.execute_command("LOCK.ACQUIRE", "lock:last", text, 600_000)
        else:
            client.set("last", text)
        lost_token = write(client, "after")
        server.kill()
        name = damage(server, text)
        damaged = (server.folder / "appendonlydir" / name).read_bytes()

        assert follow(truncate.replace("appendonly.aof.1.incr.aof", name), server)
        assert [copy.read_bytes() for copy in server.folder.glob(f"damaged.*/*/{name}")] == [damaged]
        server.start()
        eventually(lambda: not client.info("persistence")["loading"])
        assert set(client.keys()) == {b"rewritten", b"lock:rewritten", b"before", b"lock:before"}
        assert bool(client.info("lockfence")["lockfence_unapplied_changes"]) == is_incomplete
        assert follow(resume, server)
        assert write(client, "after") > lost_token


def test_a_damaged_primary_loses_nothing_after_sentinel_has_given_up_on_its_replicas():
    def as_admin(block, *servers):
        return follow(block, *servers, REDISCLI_AUTH=PASSWORDS["default"])

    _, look, set_aside, _, check = steps("Resync from a healthy server")
    [force] = steps("If Sentinel promotes no replica")
    with safe_setup() as setup:
        damaged, *healthy = setup.servers
        sentinel = setup.sentinels[0]
        watcher, force = sentinel.login(), force.replace("26379", str(sentinel.port))
        write(damaged.login(), "kept")
        setup.wait_until_whole()
        assert not as_admin(force, damaged), "the primary is healthy"
        watcher.sentinel_set("mymaster", "down-after-milliseconds", 8000)
        setup.kill_the_primary()
        damage(damaged, b"me/1")
        assert not as_admin(set_aside, damaged, *healthy), "no replica has taken over"

        # The links broke 8 s before this. With a limit of 5 s, they are too old, as after a long restart loop.
        eventually(lambda: watcher.sentinel_master("mymaster")["is_sdown"])
        watcher.execute_command("SENTINEL SET", "mymaster", "down-after-milliseconds", 500, "quorum", 2)
        eventually(lambda: quoted("recovery.md", "-failover-abort-no-good") in (sentinel.folder / "log").read_text())
        eventually(lambda: as_admin(force, damaged))
        assert watcher.sentinel_master("mymaster")["down-after-milliseconds"] == 500
        watcher.sentinel_set("mymaster", "down-after-milliseconds", 3000)

        eventually(lambda: as_admin(look, damaged, *healthy))
        [primary] = eventually(lambda: [server for server in healthy if is_primary(server.login())])
        [replica] = (server for server in healthy if server is not primary)
        assert not as_admin(set_aside, replica, primary), "that host is healthy"
        assert as_admin(set_aside, damaged, primary)
        damaged.restart()
        assert damaged.login().info()["role"] == "slave"
        eventually(lambda: as_admin(check, damaged))
        assert [server.login().exists("kept", "lock:kept") for server in setup.servers] == [2, 2, 2]


def test_the_old_aof_has_the_writes_that_the_promoted_replica_had_missed(tmp_path):
    def as_admin(block, *servers):
        return follow(f"cd '{tmp_path}'\n{block}", *servers, REDISCLI_AUTH=PASSWORDS["default"])

    def start(*lines):
        return stack.enter_context(closing(ShippedServer(shipped("redis.conf"), *lines)))

    _, _, set_aside, _, check = steps("Resync from a healthy server")
    load, look, save = steps("Recover writes from the old AOF")
    *_, restore = steps("Restore a backup", "administration.md")
    with ExitStack() as stack:
        # The other two never get the first server's writes, which saves waiting for a failover.
        damaged, promoted = start("lockfence.replica-wait-ms 0"), start()
        servers = [promoted, damaged, start(f"replicaof {HOST} {promoted.port}")]
        write(damaged.login(), "{report}:state")
        damaged.login().execute_command("LOCK.ACQUIRE", "lock:last", "last/1", 600_000)
        lost_token = write(damaged.login(), "after")
        damaged.kill()
        damage(damaged, b"last/1")
        promoted.login().set("since the failover", "written")
        assert as_admin(set_aside, damaged, promoted)
        damaged.restart()
        eventually(lambda: as_admin(check, damaged))
        assert damaged.login().keys() == [b"since the failover"]

        [old_files] = damaged.folder.glob("damaged.*")
        stack.callback(as_admin, save, damaged)  # the temporary server is a daemon
        assert as_admin(load.replace("damaged.XXXXXX", old_files.name), damaged)
        eventually(lambda: as_admin(f"{look}# => written", damaged))
        assert as_admin(save, damaged)
        for server in reversed(servers):
            server.kill()
            assert as_admin(f"cd recovered\n{restore}", server)
        for server in servers:
            server.restart()
        eventually(lambda: promoted.login().info("lockfence")["lockfence_replicas_counted"] == 2)
        for server in servers:
            assert set(server.login().keys()) == {b"{report}:state", b"lock:{report}:state"}
        assert write(promoted.login(), "after") > lost_token


@pytest.mark.parametrize(
    ("ending", "harm"), [("base.rdb", "zeroed"), ("base.rdb", "cut"), ("base.rdb", "deleted"), ("manifest", "zeroed")]
)
def test_the_table_has_the_message_for_a_damaged_file(ending, harm):
    with closing(Server("appendonly yes")) as server:
        client = server.client()
        write(client, "last")
        client.bgrewriteaof()
        eventually(lambda: not client.info("persistence")["aof_rewrite_in_progress"])
        server.kill()
        file = max(server.folder.glob(f"appendonlydir/*.{ending}"))
        data = file.read_bytes()
        end = data.index(b"written" if ending == "base.rdb" else b"seq")
        file.write_bytes(data[:end] + bytes(512 if harm == "zeroed" else 0))
        if harm == "deleted":
            file.unlink()
        start = subprocess.run(server.process.args, capture_output=True, text=True, timeout=PATIENCE, check=False)

    log = start.stdout + start.stderr
    table = section("A server does not start", "operations.md")
    cells = re.findall(r"(?m)^\| (`.*?) \| .*#repair-a-damaged-aof", table)
    assert any(message in log for message in re.findall("`(.*?)`", "".join(cells))), log


class DurableCluster(Cluster):
    def start(self, *lines, **options):
        return super().start("appendonly yes", "appendfsync always", *lines, **options)


def test_a_damaged_node_of_a_cluster_resyncs_as_a_primary_and_as_a_replica():
    _, _, set_aside, _, check = steps("Resync from a healthy server")
    rewriting = "aof_rewrite_scheduled", "aof_rewrite_in_progress"
    with DurableCluster() as cluster:
        [damaged], healthy = cluster.primaries, cluster.replica
        for name in "{a}primary", "{a}replica":
            eventually(lambda: not any(map(damaged.client().info().get, rewriting)))
            # A replica that has just resynced can be late. The write is idempotent, so it may be repeated.
            eventually(partial(succeeds, partial(write, cluster.primaries[0].client(), name)))
            cluster.await_replica()
            damaged.client().ping()  # a replica can acknowledge a change before it writes its AOF
            damaged.kill()
            damage(damaged, name.encode())
            if cluster.primaries == [damaged]:
                cluster.fail_over()
            assert follow(set_aside, damaged, healthy)
            assert "replicaof" not in (damaged.folder / "server.conf").read_text()
            damaged.start()
            eventually(lambda: follow(check, damaged))
            assert {name.encode(), f"lock:{name}".encode()} <= set(damaged.client().keys())


@pytest.mark.parametrize(("has_module", "is_string"), [(False, True), (True, True), (True, False)])
def test_a_fence_that_is_too_high_is_reset(with_module, has_module, is_string):
    def reset():
        return follow(block, data, LOCKFENCE_NODES=f"redis://{HOST}:{with_module.port}")

    def work():
        with locks.lock("lock:{report}") as lock:
            lock.fence(client).write("{report}:state", "written")
            return lock.token

    [block] = steps("A fence is too high")
    key, locks = "fence:lock:{report}", Lockfence(with_module.client())
    with closing(Server(plain=not has_module)) as data:
        client = data.client()
        assert not reset(), "there is no fence"
        client.set(key, "other data")
        assert not reset()
        assert client.getdel(key) == b"other data"
        stale = work()
        raise_fence = ("SET", key, f"lockfence:{2**52}") if is_string else ("FENCE.ADVANCE", key, 2**52)
        client.execute_command(*raise_fence)

        client.execute_command("ACL", "SETUSER", "default", f"-{raise_fence[0]}")
        assert not reset()
        client.execute_command("ACL", "SETUSER", "default", "+@all")
        with pytest.raises(Fenced):
            work()

        assert reset()
        if is_string:
            assert int(client.get(key).removeprefix(b"lockfence:")) > stale
        else:
            with pytest.raises(redis.ResponseError, match="is stale"):
                client.execute_command("FENCE.ADVANCE", key, stale)
        work()


def test_a_fence_is_reset_through_any_node_of_a_cluster(with_module):
    [block] = steps("A fence is too high")
    with Cluster() as cluster:
        for node in cluster.entries:
            cluster.ask("FENCE.ADVANCE", "fence:lock:{a}", 2**52)
            assert follow(block.replace("{report}", "{a}"), node, LOCKFENCE_NODES=f"redis://{HOST}:{with_module.port}")
            assert cluster.ask("FENCE.ADVANCE", "fence:lock:{a}", 2**52 - 1) == [2**52 - 1]
