"""Runs each row of the table on the old library and on lockfence, and looks up their differences in the guide."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from builds import Command
from program import Program
from servers import ROOT, Server
from situations import TTL, WARNING, Seen, Situations
from table import LIBRARIES, ROWS, Row

GUIDE = " ".join((ROOT / "docs/migrating.md").read_text().split())


def observe(command: Command, row: Row, side: str, directory: Path) -> dict[str, Seen]:
    library, is_ported = LIBRARIES[row.library], side == "new"
    with closing(Server("appendonly yes", plain=not is_ported)) as server:
        arguments = [row.library, side, row.idiom, row.form, str(server.port), str(TTL)]
        with closing(Program([*command, *arguments], directory)) as program:
            assert program.read() == "ready"
            situations = Situations(program, server, library.new_key if is_ported else library.old_key)
            seen = {"free": situations.free(), "busy": situations.busy(), "exception": situations.exception()}
            assert WARNING not in program.log(), "a healthy server caused a warning"
            seen["restart"] = situations.restart()

            # The old libraries differ here, but a port must always be loud.
            dead = situations.dead().outcome
            assert dead in ("raised", "skipped")
            if is_ported and dead == "skipped":
                situations.wait_for_warning()
            return seen


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row.library}-{row.idiom}-{row.form}")
def test_the_guide_has_every_difference(row: Row, built: Callable[..., Command], tmp_path: Path) -> None:
    library = LIBRARIES[row.library]
    assert row.form == "renewed" or library.forms[row.form] in GUIDE
    assert [each.guide for each in row.differences if each.guide not in GUIDE] == []

    command = built(library.build)
    with ThreadPoolExecutor() as threads:
        old, new = threads.map(lambda side: observe(command, row, side, tmp_path), ["old", "new"])

    assert [old[name].outcome for name in ("free", "busy", "exception")] == ["ran", "skipped", "work failed"]
    differences = {name: seen for name, seen in new.items() if seen != old[name]}
    assert differences == {each.situation: each.seen for each in row.differences}, f"the original: {old}"
