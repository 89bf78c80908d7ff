from contextlib import closing

import pytest
from servers import Server
from tools import run
from wine import Wine
from worker import ROOT


@pytest.fixture
def server():
    with closing(Server()) as started:
        yield started


@pytest.fixture
def client(server):
    with server.client(decode_responses=True, protocol=3) as connected:
        yield connected


@pytest.fixture(scope="session")
def npm_package(tmp_path_factory):
    directory = tmp_path_factory.mktemp("npm")
    run("npm", "pack", "--loglevel=error", "--pack-destination", directory, cwd=ROOT / "clients/node")
    [package] = directory.iterdir()
    return package


@pytest.fixture(scope="module")
def wine(tmp_path_factory):
    """Its project is next to the checkout, as in the READMEs."""
    parent = tmp_path_factory.mktemp("windows")
    (parent / "lockfence").symlink_to(ROOT)
    (parent / "project").mkdir()
    with closing(Wine(parent / "project")) as started:
        started.boot()
        yield started
