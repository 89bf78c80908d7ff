"""Servers for data."""

from contextlib import closing

import pytest
from postgres import Postgres
from servers import Server


@pytest.fixture
def plain():
    with closing(Server("enable-module-command yes", plain=True)) as server:
        yield server


@pytest.fixture
def with_module():
    with closing(Server()) as server:
        yield server


@pytest.fixture
def postgres():
    with closing(Postgres()) as server:
        yield server.dsn
