"""Tests with the argument `own` get a release in a namespace of their own. They mostly wait, so they run in threads."""

import logging
from concurrent.futures import ThreadPoolExecutor

import pytest
from certificates import create_secret
from cluster import RELEASED, TODAY, Cluster
from prometheus import define_kinds
from release import Release
from workload import prepare_workers

AT_A_TIME = 6


@pytest.fixture(scope="session")
def cluster():
    with Cluster("tests").running(TODAY, RELEASED) as cluster:
        prepare_workers(cluster)
        define_kinds(cluster)
        yield cluster
        (cluster.home / "events.log").write_text(cluster.sh("kubectl events; kubectl get pods -o wide"))


def run_in_namespace(cluster, test, namespace):
    logging.info("%s runs %s", namespace, test.name)
    with cluster.in_namespace(namespace) as view:
        arguments = test.callspec.params
        setup, server, *options = arguments["own"].split()
        release = Release(view, "lockfence", setup, server, tls="tls" in options)
        try:
            if release.tls:
                create_secret(release)
            test.function(**arguments | {"own": release})
        except Exception:
            logging.exception("%s has failed", namespace)
            raise
    logging.info("%s has passed", namespace)


@pytest.fixture(scope="session")
def threads(cluster, request):
    tests = [test for test in request.session.items if "own" in test.fixturenames]
    pool = ThreadPoolExecutor(AT_A_TIME)
    yield {test: pool.submit(run_in_namespace, cluster, test, f"test-{n}") for n, test in enumerate(tests)}
    pool.shutdown(cancel_futures=True)


@pytest.fixture(autouse=True)
def thread(request):
    """The fleet's faults hit the whole cluster, so the threads start after its tests."""
    return None if "fleet" in request.fixturenames else request.getfixturevalue("threads").get(request.node)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    items.sort(key=lambda test: ("fleet" not in test.fixturenames, "own" in test.fixturenames))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if "own" not in pyfuncitem.fixturenames:
        return None
    pyfuncitem.funcargs["thread"].result()
    return True
