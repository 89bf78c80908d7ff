"""The steps of packaging/helm/kubernetes-tls.md. The other files run some of their tasks and faults with TLS too."""

import random
from collections.abc import Iterable
from dataclasses import replace
from itertools import product

import certificates
import pytest
import yaml
from cluster import until
from pages import TLS_PAGE, blocks, follow, inline, task
from release import PODS, Release, on
from workload import Workload

(SWITCH,) = blocks("Turn TLS on or off", page=TLS_PAGE)


def wait_for_logs(release: Release, beginning: str) -> None:
    for n in PODS:
        release.wait_for_log(n, inline(beginning, TLS_PAGE))


def check_refusal(release: Release, secret: str, message: str) -> None:
    history = release.cluster.sh("helm history lockfence")
    with pytest.raises(AssertionError, match=message):
        release.upgrade(f"--set tlsSecret={secret}")
    assert release.cluster.sh("helm history lockfence") == history


def check_that_all_ports_need_tls(release: Release) -> None:
    sockets = [line.split() for line in release.exec(0, "cat /proc/net/tcp*").splitlines()]
    listening = {int(local.split(":")[1], 16) for _, local, _, state, *_ in sockets if state == "0A"}
    assert listening == set(release.ports)
    for port in release.ports:
        assert release.ask(0, f"-p {port} PING") == "PONG"
        with pytest.raises(AssertionError, match=r"reset by peer|closed the connection"):
            replace(release, tls=False).ask(0, f"-p {port} PING")


def check_that_clients_verify_names(workload: Workload) -> None:
    (run,) = blocks("Connect your workers", page=TLS_PAGE)
    assert workload.sh(run) == "locked"
    other_names = "LOCKFENCE_NODES=${LOCKFENCE_NODES//.svc/.svc.cluster.local}"
    with pytest.raises(AssertionError, match="not valid for"):
        workload.sh(f"{other_names} lockfence ls --tls-ca /etc/lockfence/ca.crt")
    if workload.release.is_safe:
        (connect,) = blocks("Driver options", "python", TLS_PAGE)
        program = connect.replace(".default.", f".{workload.cluster.namespace}.") + "print(client.ping())"
        assert workload.python(program) == "True"
        with pytest.raises(AssertionError, match="Hostname mismatch"):
            workload.python(program.replace(".svc", ".svc.cluster.local"))


def check_that_invalid_files_are_not_loaded(release: Release) -> None:
    old = certificates.issued(release)
    certificates.issue(release)
    for mistake, reason in {
        "openssl genrsa -out tls.key 2048": "key values mismatch",
        "openssl req -x509 -key tls.key -subj /CN=other -out tls.crt": "certificate verify failed",
    }.items():
        release.cluster.sh(mistake)
        certificates.store_at_once(release)
        for n in PODS:
            release.wait_for_log(n, reason)
        assert certificates.served(release) == {old}
    wait_for_logs(release, "the Secret's files")


def check_a_renewal(release: Release) -> None:
    def server_containers() -> list[str]:
        return [pod["status"]["containerStatuses"][0]["containerID"] for pod in release.pods()]

    before = server_containers()
    certificates.issue(release)
    release.cluster.sh(certificates.STORE)
    wait_for_logs(release, "the sentinel restarts" if release.is_safe else "the server has loaded")
    until("all use the new certificate", lambda: certificates.served(release) == {certificates.issued(release)}, 120)
    assert server_containers() == before


@on("safe redis-8.8", "safe valkey-9.1", "quorum redis-7.0", "quorum valkey-9.1")
def test_tls_is_turned_on_and_leaders_survive_a_renewal_a_failover_and_a_restart(own: Release) -> None:
    user = random.randrange(1000, 65000)
    own.install(options=f"""--set-json 'podSecurityContext={{"runAsUser":{user},"runAsGroup":0,"fsGroup":{user}}}'""")
    certificates.create_secret(own)
    own.wait_until_ready()
    own.ask(own.primary(), "SET kept yes")
    check_refusal(own, "lockfence-tls", "TLS cannot be turned on or off")
    follow(own, SWITCH)
    own.tls = True
    assert own.exec(0, "id -u") == str(user)
    assert own.ask(own.primary(), "GET kept") == "yes"
    check_that_all_ports_need_tls(own)

    workload = Workload(own)
    check_that_clients_verify_names(workload)
    with workload.promises():
        check_that_invalid_files_are_not_loaded(own)
        check_a_renewal(own)
    with workload.promises():
        own.freeze_primary()
    with workload.promises():
        own.restart()
    own.check_with_doctor()


@on("safe redis-7.0 tls")
def test_an_installation_refuses_wrong_secrets_recovers_from_an_expiry_and_turns_tls_off(own: Release) -> None:
    follow(own, *blocks("Install with TLS", page=TLS_PAGE))
    own.ask(own.primary(), "SET kept yes")
    own.cluster.sh("""
        kubectl create secret tls no-ca --cert tls.crt --key tls.key
        kubectl create secret generic only-ca --from-file tls.crt=ca.crt,tls.key=ca.key,ca.crt
    """)
    check_refusal(own, "no-ca", "the Secret no-ca has no ca.crt")
    check_refusal(own, "only-ca", "is self-signed")
    check_refusal(own, "", "TLS cannot be turned on or off")

    certificates.shorten(own, 90)
    certificates.store_at_once(own)
    wait_for_logs(own, "the server has loaded")
    ping = "kubectl exec lockfence-0 -- redis-cli --tls PING"
    until("the certificate expires", lambda: "certificate verify failed" in own.cluster.attempt(ping).stderr)
    certificates.issue(own)
    certificates.store_at_once(own)
    wait_for_logs(own, "the reload failed")
    follow(own, *blocks("Recover from an expired certificate", page=TLS_PAGE))
    own.check_that_locks_work()

    follow(own, SWITCH.replace("tlsSecret=lockfence-tls", "tlsSecret="))
    own.tls = False
    assert own.ask(own.primary(), "GET kept") == "yes"
    own.check_with_doctor()


@on("safe redis-8.8 tls", "quorum redis-7.0 tls")
def test_pods_name_a_wrong_chain_and_start_once_it_is_corrected(own: Release) -> None:
    def correct_the_chain(pods: Iterable[int]) -> None:
        message = inline("the TLS Secret has no", TLS_PAGE)
        for n, container in product(pods, ["server", "sentinel"] if own.is_safe else ["server"]):
            own.wait_for_log(n, message, container)
            own.wait_for_log(n, "certificate verify failed", container)
        own.cluster.sh("cat leaf.crt intermediate.crt >tls.crt")
        certificates.store_at_once(own)
        own.wait_until_ready()
        own.check_that_locks_work()

    certificates.issue_from_an_intermediate(own)
    own.cluster.sh(f"cp tls.crt leaf.crt\n{certificates.STORE}")
    own.install()
    correct_the_chain(PODS)

    # With data on its volume, a sentinel does not wait for its server.
    own.ask(own.primary(), "SET kept yes")
    own.cluster.sh(f"cp leaf.crt tls.crt\n{certificates.STORE}kubectl delete pod lockfence-2")
    correct_the_chain([2])
    assert own.ask(own.primary(), "GET kept") == "yes"
    own.check_with_doctor()


@on("safe valkey-9.1 tls")
def test_pods_name_a_wrong_key_and_start_once_it_is_corrected(own: Release) -> None:
    own.cluster.sh(f"cp ca.key tls.key\n{certificates.STORE}")
    own.install()
    wait_for_logs(own, "the TLS Secret has no")
    own.wait_for_log(0, "key values mismatch")
    certificates.issue(own)
    certificates.store_at_once(own)
    own.wait_until_ready()
    own.check_that_locks_work()


@on("safe redis-8.8 tls")
def test_the_ca_of_the_issuer_renews_a_certificate_and_a_new_ca_needs_restarts(own: Release) -> None:
    """OpenSSL does the work of cert-manager, with the Secret that the Issuer names."""
    issuer, certificate = yaml.safe_load_all(*blocks("With cert-manager", "yaml", TLS_PAGE))
    assert certificate["spec"]["issuerRef"] == {"kind": issuer["kind"], "name": issuer["metadata"]["name"]}
    follow(own, *blocks("With cert-manager", page=TLS_PAGE))
    stored = own.passwords(issuer["spec"]["ca"]["secretName"])
    assert (stored["tls.crt"] + stored["tls.key"]).strip() == own.cluster.sh("cat ca.crt ca.key")
    own.install()
    own.wait_until_ready()
    workload = Workload(own)
    with workload.promises():
        check_a_renewal(own)
    follow(own, *task("Make a backup"))

    certificates.create_secret(own)
    certificates.store_at_once(own)
    wait_for_logs(own, "the reload failed")
    follow(own, *blocks("Recover from an expired certificate", page=TLS_PAGE))
    workload.check_writes()
    workload.stop()
    Workload(own).wait_for_work()


@on("safe redis-8.8 tls")
def test_the_ca_and_the_passwords_are_replaced(own: Release) -> None:
    """Both procedures need the same two rolling restarts, so they share them."""
    trust_both, restart = blocks("Replace the CA", page=TLS_PAGE)
    add_passwords, drop_passwords = blocks("Change the passwords")
    assert all(command in drop_passwords for command in restart.splitlines())
    own.install()
    own.wait_until_ready()
    old_password = own.passwords()["worker"]

    workload = Workload(own)
    with workload.promises():
        follow(own, f"mv ca.crt old-ca.crt\n{certificates.CREATE_CA}{trust_both}{certificates.STORE}{add_passwords}")
    workload.stop()
    with Workload(own, "new-passwords").promises():
        certificates.issue(own)
        follow(own, certificates.STORE + drop_passwords)
        assert certificates.served(own) == {certificates.issued(own)}
        own.check_with_doctor()
        own.cluster.sh("mv new-ca.crt ca.crt")
        certificates.store_at_once(own)
        wait_for_logs(own, "the server has loaded")
    with pytest.raises(AssertionError, match="WRONGPASS"):
        own.ask(0, f"AUTH worker {old_password}")


@on("safe valkey-9.1 tls")
def test_deleted_services_are_replaced(own: Release) -> None:
    own.install()
    own.wait_until_ready()
    with Workload(own).promises(leaders_stay=False):
        own.cluster.sh("kubectl delete service lockfence-0 lockfence-2")
        follow(own, *task("With TLS"))
    own.check_with_doctor()
