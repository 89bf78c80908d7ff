"""The certificates and driver options of kubernetes-tls.md, and the chart's own client, without Kubernetes."""

import os
import re
import socket
import ssl
import subprocess
import sys
import textwrap
from contextlib import closing, contextmanager

import pytest
import redis
from length import IS_FULL
from logins import BLOCKS
from pages import block, replaced
from safe_setup import PASSWORDS, ShippedServer, shipped
from servers import Server, eventually, free_port
from worker import JAVA_TARGET, ROOT

pytestmark = pytest.mark.xdist_group("chart's TLS")

PAGE = "packaging/helm/kubernetes-tls.md"
WRONG_NAME = "Hostname mismatch|IP address mismatch|altnames|x509: cannot validate|No subject alternative"


def shell(script, folder):
    env = os.environ | {"OPENSSL_CONF": str(folder / "bare.cnf")}
    subprocess.run(["sh", "-ec", script], cwd=folder, env=env, check=True)


def step(phrase):
    return textwrap.dedent(block(PAGE, "sh", phrase))


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The state in the middle of "Replace the CA": the servers' CA is the second in ca.crt."""
    folder = tmp_path_factory.mktemp("tls")
    # Like LibreSSL's configuration on macOS, this adds no extension to a CA.
    (folder / "bare.cnf").write_text("[req]\ndistinguished_name = name\n[name]\n")
    create_ca, issue = step("-keyout ca.key"), replaced(step("-keyout tls.key"), "Name = ", "Name = DNS:localhost, ")
    shell(f"{create_ca}{issue}mv ca.crt old-ca.crt\n{create_ca}{step('old-ca.crt')}", folder)
    return folder


def tls_settings(files, port):
    return f"""
        tls-port {port}
        tls-replication yes
        tls-auth-clients no
        tls-cert-file {files}/tls.crt
        tls-key-file {files}/tls.key
        tls-ca-cert-file {files}/ca.crt
    """


def test_a_strict_client_accepts_the_certificate(files):
    """Python verifies like this from 3.13."""
    port = free_port()
    options = {"ssl": True, "ssl_ca_certs": files / "ca.crt", "ssl_include_verify_flags": [ssl.VERIFY_X509_STRICT]}
    with closing(Server(tls_settings(files, port))), redis.Redis(port=port, retry=None, **options) as client:
        assert client.ping()


def ping_from_a_pod(files, port):
    """Starts a script of the pod lockfence-1 that connects to an address that is not in the certificate."""
    common = (ROOT / "packaging/helm/scripts/common.sh").read_text()
    script = replaced(replaced(common, "/tls/", f"{files}/"), "cd /data", f"cd {files}") + f"ask 127.0.0.1 {port} PING"
    pod = {"POD": "lockfence-1", "TLS_DOMAIN": "default.svc", "ADDRESSES": "127.0.0.1 " * 3, "TMPDIR": str(files)}
    passwords = {"REDISCLI_AUTH": PASSWORDS["worker"], "WORKER_PASSWORD": PASSWORDS["worker"]}
    # The chart's limit of 2 s would need a quiet machine.
    patient = 'timeout() { command timeout 60 "${@:2}"; }\n'
    return subprocess.Popen(["bash", "-c", patient + script], env=os.environ | pod | passwords, stdout=subprocess.PIPE)


def test_a_pod_reaches_its_own_server(files):
    port = free_port()
    with closing(Server(tls_settings(files, port), plain=True)), ping_from_a_pod(files, port) as script:
        assert script.stdout.read() == b"PONG\n"


def test_a_pod_asks_for_a_name_that_the_certificate_has(files):
    """From Redis 8.12, redis-cli verifies this name instead of the address."""
    names, context = [], ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "tls.crt", files / "tls.key")
    context.sni_callback = lambda _socket, name, _context: names.append(name)
    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as listener:
        listener.settimeout(60)
        # The listener closes first, or redis-cli would wait on a second connection.
        with ping_from_a_pod(files, listener.getsockname()[1]), listener:
            listener.accept()[0].close()
    assert names == ["lockfence-1.default.svc"]


@contextmanager
def servers(files, announced):
    """Yields the primary, and the TLS port of its sentinel."""
    port, sentinel_port = free_port(), free_port()
    watching = replaced(shipped("sentinel.conf"), r"10\.0\.0\.1 6379", f"{announced} {port}")
    names = "sentinel resolve-hostnames yes", "sentinel announce-hostnames yes"
    both_loopbacks = "bind 127.0.0.1 -::1"
    alone = shipped("redis.conf"), "lockfence.replica-wait-ms 0"
    with (
        closing(ShippedServer(*alone, both_loopbacks, tls_settings(files, port))) as primary,
        closing(ShippedServer(*names, watching, both_loopbacks, tls_settings(files, sentinel_port), sentinel=True)),
    ):
        yield primary, sentinel_port


def python(_):
    program = block("clients/python/README.md", "python", "redis.Redis(", "print(balance)")
    return block(PAGE, "python") + replaced(program, r"redis.Redis\(.*?\)", "client")


def node(driver):
    program = block("clients/node/README.md", "js", "const redis = ", "invoice")
    if driver == "ioredis":
        program = replaced(program, "redis.close", "redis.quit")
    login = block(PAGE, "js", "ioredis" if driver == "ioredis" else "createSentinel")
    return replaced(program, "const redis = .*", login)


def go(driver):
    program = block("clients/go/README.md", "go", "func main(", "balance")
    login = replaced(block(*BLOCKS[driver]), "(?=MasterName)", "TLSConfig: tlsConfig,\n")
    program = replaced(program, '"os"', '"os"; "crypto/tls"; "crypto/x509"')
    return replaced(program, "client := .*", block(PAGE, "go") + login)


def java(driver):
    program, login = block("clients/java/README.md", "java", "class Main", "invoice"), block(*BLOCKS[driver])
    if driver == "jedis":
        login = replaced(login, "var login = .*", block(PAGE, "java", "Jedis"))
        login = replaced(login, "HostAndPort.from.*, ", "")  # a set takes the one sentinel only once
        program = replaced(program, r"connect\(server\)", "jedis")
    else:
        login = replaced(login, "redis-sentinel", "rediss-sentinel") + block(PAGE, "java", "lettuce")
        program = replaced(program, r"UnifiedJedis redis = .*", "")
        program = replaced(program, r"JedisLockfence.create\(redis\)", "LettuceLockfence.create(client)")
        program = replaced(program, r"System.out.*", "")
    return replaced(program, "HostAndPort server = .*", login)


LANGUAGES = {"python": python, "node-redis": node, "ioredis": node, "go": go, "jedis": java, "lettuce": java}


def command_for(driver, files, host, port):
    """Builds the first program of a driver's README, with the page's options and this sentinel."""

    def placed(code):
        code = code.replace("/tmp/lockfence-ca", "/etc/lockfence/store").replace("26379", str(port))
        code = re.sub(r"lockfence-\S+\.svc|10\.0\.0\.\d", host, code)
        return code.replace("SECOND-PASSWORD", PASSWORDS["worker"]).replace("/etc/lockfence", str(files))

    language = LANGUAGES[driver]
    program = placed(language(driver))
    if language is python:
        return [sys.executable, "-c", program]
    if language is node:
        return ["env", f"--chdir={ROOT}/clients/node", "node", "--input-type=module", "-e", program]
    if language is go:
        (files / "main.go").write_text(program)
        subprocess.run(["go", "build", "-o", files, files / "main.go"], cwd=ROOT / "clients/go/tests", check=True)
        return [files / "main"]
    if driver == "jedis":
        shell(placed(step("keytool")), files)
    (files / "Main.java").write_text(program)
    path = f"{(JAVA_TARGET / 'worker.classpath').read_text()}:{JAVA_TARGET}/classes"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp", path, files / "Main.java"]


@pytest.mark.skipif(not IS_FULL, reason="it compiles nine programs: set LOCKFENCE_LENGTH=full")
@pytest.mark.parametrize("wrong_name", [None, "sentinel", "primary"])
@pytest.mark.parametrize("driver", LANGUAGES)
def test_a_driver_writes_only_if_the_certificate_has_both_names(files, tmp_path, driver, wrong_name):
    def host(role):
        return "127.0.0.1" if role == wrong_name else "localhost"

    log, env = tmp_path / "log", os.environ | {"WORKER_PASSWORD": PASSWORDS["worker"]}
    with servers(files, host("primary")) as (primary, port), log.open("w") as output:
        command = command_for(driver, files, host("sentinel"), port)
        with subprocess.Popen(command, env=env, stdout=output, stderr=output) as program:
            try:
                # Some drivers retry forever.
                eventually(lambda: program.poll() is not None or re.search(WRONG_NAME, log.read_text()), 300)
            finally:
                program.kill()
        written = primary.login().keys("{acct:42}:*")
        assert bool(written) == (program.returncode == 0) == (wrong_name is None), log.read_text()
