from collections.abc import Iterator
from contextlib import closing

import pytest
from builds import Build, Command
from postgres import Postgres
from postgres_bank import Bank
from servers import Server
from sql_examples import Edits, Example

from lockfence import Lockfence


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


@pytest.fixture(scope="module")
def locks(server: Server) -> Iterator[Lockfence]:
    with closing(Lockfence(server.client())) as locks:
        yield locks


@pytest.fixture(scope="module")
def bank(server: Server) -> Iterator[Bank]:
    with closing(Postgres()) as postgres:
        yield Bank(postgres, server)


@pytest.fixture(scope="module")
def build(server: Server, tmp_path_factory: pytest.TempPathFactory) -> Build:
    def build(example: Example, edits: Edits | None = None) -> Command:
        code = example.code(edits or {}).replace("7379", str(server.port))
        return [*example.build(code, tmp_path_factory.mktemp(str(example))), *example.arguments]

    return build
