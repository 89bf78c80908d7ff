"""Locks connect exactly as the user's client does."""

import asyncio
import subprocess

import pytest
import redis
import redis.asyncio
from servers import eventually, free_port
from test_topology import use, use_async


@pytest.fixture
def tls(tmp_path):
    """The options of a server with a certificate, which is in `tmp_path`."""
    files = ["-keyout", tmp_path / "key", "-out", tmp_path / "ca.pem"]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", "ed25519", *files, *names], check=True)
    certificates = [f"{option} {tmp_path}/ca.pem" for option in ("tls-cert-file", "tls-ca-cert-file")]
    return [*certificates, f"tls-key-file {tmp_path}/key", "tls-auth-clients no"]


def cluster_of_one(start, *options, last_slot=16383):
    server = start("cluster-enabled yes", f"cluster-port {free_port()}", "cluster-announce-ip 127.0.0.1", *options)
    server.client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, last_slot)
    eventually(lambda: b"cluster_state:ok" in server.client().execute_command("CLUSTER", "INFO"))
    return server


def test_a_cluster_from_a_rediss_url_never_speaks_in_the_clear(start, tls, tmp_path, monkeypatch, name):
    port = free_port()
    server = cluster_of_one(start, *tls, f"tls-port {port}", "tls-cluster yes", "user u on >secret ~* +@all")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    url = f"rediss://u:secret@127.0.0.1:{port}"
    use(redis.RedisCluster.from_url(url), name)
    asyncio.run(use_async(redis.asyncio.RedisCluster.from_url(url), name))
    assert "wrong version number" not in (server.folder / "log").read_text()
