"""scripts/release-check with a list of small commands, scripts/version, and what the real list of checks covers."""

import os
import re
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from support import ROOT, VERSION, WAIT_SECONDS, sh

COMMIT = "git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit --allow-empty -qm test"
USES_LENGTH = "LOCKFENCE_LENGTH|IS_FULL|by_length"
DEFINE_LENGTH = {"clients/conformance/length.py", "crates/testkit/src/length.rs", "crates/testkit/src/lib.rs"}
# The tests of each check that has inputs.
SUITES = {
    "sql": "tests/sql",
    "idioms": "tests/idioms",
    "platforms": "tests/platforms",
    "arm64": "scripts/arm64 scripts/run",
    "production": "tests/production",
    "soak": "tests/soak",
    "simulations": "crates/quorum/tests/sim crates/core/tests/failovers",
    "cli": "crates/cli/tests/program",
    "rust": "crates/client/tests/live crates/client/tests/common",
    "python": "clients/python/tests",
    "python-long": "clients/python/tests",
    "go": "clients/go/tests",
    "conformance": "clients/conformance",
    "mixed-load": "clients/conformance/mixed_load",
    "previous-libraries": "clients/conformance",
    "network": "tests/network clients/conformance/releases.py",
    "concurrent-writers": "tests/network clients/conformance/releases.py",
    "fuzz": "fuzz",
    "mutants": "crates/core/tests",
    "machines": "tests/machines",
    "kubernetes": "tests/kubernetes",
}


class Checkout:
    """Each check runs the script of its name, which is empty unless the test fills it."""

    def __init__(self, path):
        self.path = path
        sh("git init -q; mkdir scripts tests; touch source a b c", path)
        shutil.copy(ROOT / "scripts/release-check", path / "scripts")
        lines = [f"{name}  printf {name} >>ran; source ./{name}" for name in "abc"]
        (path / "tests/release-checks.txt").write_text("\n".join(["# A comment", "", *lines, ""]))
        sh("git add scripts tests source", path)
        self.commit()

    def commit(self):
        self.head = sh(f"{COMMIT}; git rev-parse --short=10 HEAD", self.path).strip()

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def change(self, *names):
        """Adds a line to these files, and commits them."""
        for name in names:
            file = self.path / name
            self.write(name, (file.read_text() if file.exists() else "") + "# a change\n")
        self.commit_with(*names)

    def edit_list(self, old, new):
        name = "tests/release-checks.txt"
        self.write(name, (self.path / name).read_text().replace(old, new))
        self.commit_with(name)

    def commit_with(self, *names):
        sh(shlex.join(["git", "add", *names]), self.path)
        self.commit()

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
        self.table = re.findall(r"^[abc] +(passed|failed|outdated|not run) +(\S+)", done.stdout, re.MULTILINE)
        return done.returncode, (self.path / "ran").read_text()


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


@pytest.fixture
def passed(checkout):
    """All checks have passed. `a` reads code, `b` reads other code and a page, and `c` declares no inputs."""
    checkout.change("src/lib.rs", "src/README.md", "clients/go/lock.go", "docs/read.md", "docs/other.md", "README.md")
    checkout.change("scripts/setup", "crates/core/Cargo.toml", "tests/unread/test.py")
    checkout.edit_list("./a", "./a\n    sources src")
    checkout.edit_list("./b", "./b\n    sources clients/go\n    pages docs/read.md")
    assert checkout.check() == (0, "abc")
    return checkout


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


def test_a_result_without_inputs_counts_only_for_its_commit(checkout):
    assert checkout.check() == (0, "abc")
    earlier = checkout.head
    checkout.commit()
    assert checkout.check("b") == (0, "b")
    assert checkout.table == [("outdated", earlier), ("passed", checkout.head), ("outdated", earlier)]
    assert checkout.check() == (0, "ac")


@pytest.mark.parametrize(
    ("file", "repeated"),
    [
        ("README.md", "c"),
        ("docs/other.md", "c"),
        ("src/README.md", "c"),
        ("tests/unread/test.py", "c"),
        ("tests/release-checks.txt", "c"),
        ("src/lib.rs", "ac"),
        ("clients/go/lock.go", "bc"),
        ("docs/read.md", "bc"),
        ("source", "abc"),
        ("scripts/setup", "abc"),
        ("crates/core/Cargo.toml", "abc"),
        ("tests/a-new-file", "abc"),
    ],
)
def test_a_commit_repeats_the_checks_that_read_its_file(passed, file, repeated):
    passed.change(file)
    assert passed.check() == (0, repeated)


def test_the_table_keeps_the_commit_on_which_a_check_ran(passed):
    earlier = passed.head
    passed.change("docs/read.md")
    assert passed.check("--status") == (1, "")
    assert passed.table == [("passed", earlier), ("outdated", earlier), ("outdated", earlier)]


def test_a_check_with_a_new_command_runs_again(passed):
    passed.edit_list("./a", "./a --more")
    assert passed.check() == (0, "ac")


def test_a_check_whose_inputs_cannot_be_listed_depends_on_everything(passed):
    passed.edit_list("sources src", "sources misspelt; sources src")
    assert passed.check("--inputs", "a") == (1, "")
    assert passed.check() == (0, "ac")
    passed.change("docs/other.md")
    assert passed.check() == (0, "ac")


def test_uncommitted_changes_to_an_input_never_count(passed):
    passed.write("src/lib.rs", "an edit")
    assert passed.check("--status") == (1, "")
    assert passed.table[0] == ("outdated", passed.head)
    assert passed.check("a") == (1, "a")
    sh("git checkout -q src", passed.path)
    assert passed.check() == (0, "a")


def test_a_result_with_uncommitted_changes_does_not_count(checkout):
    checkout.write("b", "echo edit >source")
    assert checkout.check() == (1, "abc")
    assert checkout.table[1:] == [("outdated", f"{checkout.head}-dirty")] * 2
    checkout.write("b", "")
    checkout.write("source", "")
    assert checkout.check() == (0, "bc")


def test_a_check_does_not_inherit_another_module(checkout):
    checkout.write("a", "test ! -v LOCKFENCE_MODULE")
    assert checkout.check("a") == (0, "a")


@pytest.mark.parametrize("name", ["d", "", "@", "--status"])
def test_an_unknown_name_is_refused_before_any_check_runs(checkout, name):
    assert checkout.check("a", name) == (2, "")


def runs_whole(command, file):
    """Whether a command runs every test in a file."""
    words = shlex.split(command)
    if file.suffix == ".rs":
        options, _, filters = command.partition(" -- ")
        programs = re.findall(r"--test (\S+)", options)
        return (
            re.fullmatch(r"cargo test --workspace( --test \S+)+", options)
            and filters in ("--include-ignored", "--include-ignored --nocapture")
            and any(re.search(rf"(^|/)tests/{program}(/|\.rs$)", str(file)) for program in programs)
        )
    suite = Path(words[0]).parent
    arguments = re.sub(r"--numprocesses \d+|-parallel=\d+|-timeout=\w+", "", shlex.join(words[1:])).split()
    ignored = [suite / word.removeprefix("--ignore=") for word in arguments if word.startswith("--ignore=")]
    chosen = [suite / word for word in arguments if not word.startswith("--ignore=")] or [suite]
    return (
        words[0].endswith("/run-tests")
        and not any(path.name.startswith("-") for path in chosen)  # an option such as -k may leave tests out
        and any(map(file.is_relative_to, chosen))
        and not any(map(file.is_relative_to, ignored))
    )


def test_each_test_with_a_full_form_runs_in_that_form_before_a_release():
    checks = (ROOT / "tests/release-checks.txt").read_text()
    commands = re.findall(r"^\w.* LOCKFENCE_LENGTH=full (.*)", checks, re.MULTILINE)
    found = sh(f"git grep -lE '{USES_LENGTH}' -- '*.'{{go,java,js,mjs,py,rs,ts}}", ROOT).split()
    files = {ROOT / file for file in set(found) - DEFINE_LENGTH} - {Path(__file__).resolve()}
    assert files
    assert [file for file in files if not any(runs_whole(each, file.relative_to(ROOT)) for each in commands)] == []


def test_each_check_with_inputs_has_its_suite_listed_here():
    checks = (ROOT / "tests/release-checks.txt").read_text()
    assert set(re.findall(r"^(\w\S*).*\n(?:#.*\n|\n)*[ \t]", checks, re.MULTILINE)) == set(SUITES)


@pytest.mark.parametrize("name", SUITES)
def test_a_checks_inputs_have_its_tests_and_the_pages_that_they_name(name):
    inputs = re.findall(r"\t(.*)", sh(f"scripts/release-check --inputs {name}", ROOT))
    files = sh(f"git ls-files --error-unmatch {SUITES[name]} | grep -v '[.]md$'", ROOT).split()
    assert set(files) <= set(inputs)
    for file in files:
        # A page's name ends a string, which is not a docstring.
        for page in re.findall(r"""(\w[\w/-]*\.md)["'](?!")""", (ROOT / file).read_text(errors="replace")):
            assert any(f"/{path}".endswith(f"/{page}") for path in inputs), f"{file} names {page}"


def test_a_new_version_reaches_the_manuals_examples(tmp_path):
    def examples(page):
        return "".join(page.read_text().split("```")[1::2])

    sh('git ls-files -z | tar -c --ignore-failed-read --null -T - | tar -x -C "$COPY"', ROOT, COPY=tmp_path)
    sh("scripts/version 99.0.0", tmp_path)
    for page in "docs/install.md", "docs/program.md", "clients/java/README.md":
        assert VERSION in examples(ROOT / page)
        assert examples(tmp_path / page) == examples(ROOT / page).replace(VERSION, "99.0.0")
