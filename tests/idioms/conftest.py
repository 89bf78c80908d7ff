import fcntl
import json
from collections.abc import Callable

import pytest
from builds import Command


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Callable[[Callable[[], Command]], Command]:
    """Runs a builder once for all of pytest's processes, and returns its command."""
    own = tmp_path_factory.getbasetemp()
    shared = own if worker_id == "master" else own.parent

    def once(build: Callable[[], Command]) -> Command:
        record = shared / build.__name__
        with record.open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if not record.read_text():
                record.write_text(json.dumps(build(), default=str))
            return json.loads(record.read_text())

    return once
