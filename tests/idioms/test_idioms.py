"""Runs each row of the table on the old library and on lockfence, and looks up their differences in the guide."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from builds import Command
from program import Program
from servers import ROOT, Server
from situations import TTL, WARNING, Seen, Situations
from table import LIBRARIES, ROWS, Row

PAGES = [ROOT / "docs/migrating.md", *ROOT.glob("clients/*/MIGRATING.md"), ROOT / "crates/client/MIGRATING.md"]
GUIDE = " ".join(word for page in PAGES for word in page.read_text().split())


@contextmanager
def started(command: Command, row: Row, side: str, directory: Path) -> Iterator[tuple[Program, Situations]]:
    library, is_ported = LIBRARIES[row.library], side == "new"
    with closing(Server("appendonly yes", plain=not is_ported)) as server:
        arguments = [row.library, side, row.idiom, row.form, str(server.port), str(TTL)]
        with closing(Program([*command, *arguments], directory)) as program:
            assert program.read() == "ready"
            yield program, Situations(program, server, library.new_key if is_ported else library.old_key)


def observe(command: Command, row: Row, side: str, directory: Path) -> dict[str, Seen]:
    with started(command, row, side, directory) as (program, situations):
        seen = {"free": situations.free(), "busy": situations.busy(), "exception": situations.exception()}
        assert WARNING not in program.log(), "a healthy server caused a warning"
        seen["restart"] = situations.restart()

        # The old libraries differ here, but a port must always be loud.
        dead = situations.dead().outcome
        assert dead in ("raised", "skipped")
        if side == "new" and dead == "skipped":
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


@pytest.mark.parametrize(
    ("idiom", "situation", "original", "ports"),
    [
        (
            "lead",
            Situations.takeover,
            "stepped down",
            {"checked": "stepped down", "extended": "stepped down", "renewed": "working"},
        ),
        ("no_timeout", Situations.long_job, "kept", {"optional": "kept", "expiring": "expired"}),
    ],
    ids=["lead", "no_timeout"],
)
def test_the_guides_advice_prevents_a_second_holder(
    idiom: str, situation: Callable[[Situations], str], original: str, ports: dict[str, str], tmp_path: Path
) -> None:
    """The last port of each idiom is a control, which ignores the advice."""
    library = LIBRARIES["redis-py"]
    assert [form for form in ports if form != "renewed" and library.forms[form] not in GUIDE] == []

    def outcome(form: str, side: str = "new") -> str:
        with started(library.build(), Row("redis-py", idiom, form), side, tmp_path) as (_, situations):
            return situation(situations)

    with ThreadPoolExecutor() as threads:
        old = threads.submit(outcome, "renewed", "old")
        assert dict(zip(ports, threads.map(outcome, ports), strict=True)) == ports
        assert old.result() == original
