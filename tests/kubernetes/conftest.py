import pytest

from cluster import RELEASED, TODAY, Cluster
from workload import prepare_workers


@pytest.fixture(scope="session")
def cluster():
    with Cluster("tests").running(TODAY, RELEASED) as cluster:
        prepare_workers(cluster)
        yield cluster
        (cluster.home / "events.log").write_text(cluster.sh("kubectl events; kubectl get pods -o wide"))
