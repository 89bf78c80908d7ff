"""Follows the steps for operators that the manual gives in sentences: a new authority, and the repair of an AOF."""

import os
import re
import subprocess
from contextlib import closing

from servers import Server, eventually, free_port
from worker import ROOT, TARGET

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


def test_a_repaired_aof_keeps_what_came_before_the_damage():
    with closing(Server("appendonly yes", "appendfsync always")) as server:
        client = server.client()
        write(client, "rewritten")
        client.bgrewriteaof()
        eventually(lambda: not client.info("persistence")["aof_rewrite_in_progress"])
        write(client, "before")
        aof = max(server.folder.glob("appendonlydir/*.incr.aof"))
        sound = aof.stat().st_size
        lost_token = write(client, "after")
        server.kill()
        with aof.open("r+b") as file:
            file.seek(sound)
            file.write(bytes(8))
        start = subprocess.run(server.process.args, capture_output=True, text=True, timeout=60, check=False)
        assert re.search(quoted("operations.md", "Bad file format") + ".*" + aof.name, start.stdout)

        # The log advises to name the manifest, but the tool of Valkey 9 then fails on the base file.
        shell(quoted("operations.md", "redis-check-aof").replace("FILE", aof.name), aof.parent, typed="y\n")
        server.start()
        client = server.client()
        eventually(lambda: not client.info("persistence")["loading"])
        assert set(client.keys()) == {b"rewritten", b"lock:rewritten", b"before", b"lock:before"}
        assert write(client, "after") > lost_token
