"""scripts/release-check with a list of small commands, and scripts/version. Both run in a copy."""

import os
import re
import shutil
import signal
import subprocess

import pytest
from support import ROOT, VERSION, WAIT_SECONDS, sh

COMMIT = "git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit --allow-empty -qm test"


class Checkout:
    """Each check runs the script of its name, which is empty unless the test fills it."""

    def __init__(self, path):
        self.path = path
        sh("git init -q; mkdir scripts tests; touch source a b c", path)
        shutil.copy(ROOT / "scripts/release-check", path / "scripts")
        lines = [f"{name}  printf {name} >>ran; source ./{name}" for name in "abc"]
        (path / "tests/release-checks.txt").write_text("\n".join(["# A comment", "", *lines]))
        sh("git add scripts tests source", path)
        self.commit()

    def commit(self):
        self.head = sh(f"{COMMIT}; git rev-parse --short=10 HEAD", self.path).strip()

    def write(self, name, text):
        (self.path / name).write_text(text)

    def check(self, *arguments):
        """Returns the exit status, and the checks that ran."""
        self.write("ran", "")
        done = subprocess.run(
            [self.path / "scripts/release-check", *arguments],
            env=os.environ | {"CARGO_TARGET_DIR": "target", "LOCKFENCE_MODULE": "another.so"},
            stdout=subprocess.PIPE,
            text=True,
            timeout=WAIT_SECONDS,
            start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a background job ignores it
        )
        self.table = re.findall(r"^[abc] +(passed|failed|not run) +(\S+)", done.stdout, re.MULTILINE)
        return done.returncode, (self.path / "ran").read_text()


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_a_failed_check_stops_no_other_and_runs_again(checkout):
    checkout.write("b", "echo the cause >&2; false | cat; echo too far")
    assert checkout.check() == (1, "abc")
    assert checkout.table == [(result, checkout.head) for result in ("passed", "failed", "passed")]
    assert (checkout.path / "target/release-check/b.log").read_text() == "the cause\n"
    checkout.write("b", "")
    assert checkout.check("--status") == (1, "")
    assert checkout.check() == (0, "b")
    assert checkout.check("--status") == (0, "")


@pytest.mark.parametrize("name", ["INT", "TERM", "KILL"])
def test_an_interrupted_run_resumes(checkout, name):
    checkout.write("b", f"kill -s {name} -- -$PPID")
    status, ran = checkout.check()
    assert status != 0 and ran == "ab"
    checkout.check("--status")
    assert checkout.table == [("passed", checkout.head), ("not run", "-"), ("not run", "-")]
    checkout.write("b", "")
    assert checkout.check() == (0, "bc")


def test_a_result_counts_only_for_its_commit(checkout):
    assert checkout.check() == (0, "abc")
    earlier = checkout.head
    checkout.commit()
    assert checkout.check("b") == (0, "b")
    assert checkout.table == [("passed", commit) for commit in (earlier, checkout.head, earlier)]
    assert checkout.check() == (0, "ac")


def test_a_result_with_uncommitted_changes_does_not_count(checkout):
    checkout.write("b", "echo edit >source")
    assert checkout.check() == (1, "abc")
    assert checkout.table[1:] == [("passed", f"{checkout.head}-dirty")] * 2
    checkout.write("b", "")
    checkout.write("source", "")
    assert checkout.check() == (0, "bc")


def test_a_check_does_not_inherit_another_module(checkout):
    checkout.write("a", "test ! -v LOCKFENCE_MODULE")
    assert checkout.check("a") == (0, "a")


@pytest.mark.parametrize("name", ["d", "", "@", "--status"])
def test_an_unknown_name_is_refused_before_any_check_runs(checkout, name):
    assert checkout.check("a", name) == (2, "")


def test_a_new_version_reaches_the_manuals_examples(tmp_path):
    def examples(page):
        return "".join(page.read_text().split("```")[1::2])

    sh('git ls-files -z | tar -c --ignore-failed-read --null -T - | tar -x -C "$COPY"', ROOT, COPY=tmp_path)
    sh("scripts/version 99.0.0", tmp_path)
    for page in "docs/install.md", "docs/program.md", "clients/java/README.md":
        assert VERSION in examples(ROOT / page)
        assert examples(tmp_path / page) == examples(ROOT / page).replace(VERSION, "99.0.0")
