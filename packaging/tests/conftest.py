from pathlib import Path

import pytest
from clocks import Clock
from support import MODULE, ROOT, redis_server, sh, untar


def pytest_addoption(parser):
    parser.addoption("--dist-folder", type=Path, help="test the packages in this folder instead of building them")


@pytest.fixture(scope="session")
def dist(request, tmp_path_factory):
    if folder := request.config.getoption("--dist-folder"):
        return folder.resolve()
    # Not in target/dist, where a package with a debug build of the program could be taken for a release.
    folder = tmp_path_factory.mktemp("dist")
    sh("packaging/build", ROOT, LOCKFENCE_DIST=folder)
    return folder


@pytest.fixture(scope="session")
def usr(dist, tmp_path_factory):
    """The unpacked tarball."""
    folder = tmp_path_factory.mktemp("usr")
    untar(dist, folder)
    return folder


@pytest.fixture
def server(usr, tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("server"), usr / MODULE) as server:
        yield server


@pytest.fixture
def clock(tmp_path_factory):
    return Clock(tmp_path_factory.mktemp("clock"))


@pytest.fixture
def shifted_server(usr, clock):
    """A server whose time `clock` can advance."""
    with redis_server(clock.folder, usr / MODULE, env=clock.environment) as server:
        yield server
