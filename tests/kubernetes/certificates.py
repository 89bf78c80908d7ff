"""A release's certificates, made with the commands of packaging/helm/kubernetes-tls.md."""

from pages import TLS_PAGE, blocks
from release import Release

CREATE_CA, ISSUE, STORE = blocks("With OpenSSL", page=TLS_PAGE)

# Only `openssl ca` can issue a certificate for less than a day.
CA_CONFIG = """
[brief]
database = index
serial = ca.srl
policy = policy
[policy]
commonName = supplied
"""


def create_secret(release: Release) -> None:
    release.cluster.sh(CREATE_CA)
    issue(release)
    release.cluster.sh(STORE)


def issue(release: Release) -> None:
    names = f"release={release.name} namespace={release.cluster.namespace}"
    release.cluster.sh(ISSUE.replace("release=lockfence namespace=default", names))


def issue_from_an_intermediate(release: Release) -> None:
    """Leaves intermediate.crt out of tls.crt."""
    release.cluster.sh("""
        mv ca.crt root.crt; mv ca.key root.key
        openssl req -newkey rsa:2048 -nodes -keyout ca.key -subj /CN=intermediate |
            openssl x509 -req -CA root.crt -CAkey root.key -extfile ca.ext -out ca.crt
    """)
    issue(release)
    release.cluster.sh("mv ca.crt intermediate.crt; mv root.crt ca.crt; mv root.key ca.key")


def shorten(release: Release, seconds: int) -> None:
    script = f"""
        cat >ca.conf; touch index
        openssl ca -batch -config ca.conf -name brief -cert ca.crt -keyfile ca.key -md sha256 -outdir . -notext \
            -in tls.csr -extfile tls.ext -out tls.crt -enddate "$(date -u -d '{seconds} seconds' +%Y%m%d%H%M%SZ)"
    """
    release.cluster.sh(script, CA_CONFIG)


def store_at_once(release: Release) -> None:
    """The kubelet refreshes a pod's Secrets when the pod changes, and otherwise only after a minute or more."""
    release.cluster.sh(f"{STORE}kubectl annotate pods {release.selector} --overwrite refresh=$EPOCHREALTIME")


def issued(release: Release) -> str:
    return release.cluster.sh("openssl x509 -in tls.crt -noout -serial")


def served(release: Release) -> set[str]:
    """The serial numbers at all servers and sentinels. One that is down adds an empty string."""
    script = "timeout 20 openssl s_client -connect {}:{} | openssl x509 -noout -serial"
    hosts = [pod["status"]["podIP"] for pod in release.pods()]
    return {
        release.cluster.attempt(script.format(host, port)).stdout.strip() for host in hosts for port in release.ports
    }
