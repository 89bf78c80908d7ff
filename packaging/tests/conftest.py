from pathlib import Path

import pytest

from support import MODULE, ROOT, TARGET, redis_server, sh, untar


def pytest_addoption(parser):
    parser.addoption("--dist-folder", type=Path, help="test the packages in this folder instead of building them")


@pytest.fixture(scope="session")
def dist(request):
    if folder := request.config.getoption("--dist-folder"):
        return folder.resolve()
    sh("packaging/build", ROOT)
    return TARGET / "dist"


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
