"""What a library says about its setup: names, servers that are given twice, and a module that is missing."""

import socket
from types import SimpleNamespace

import pytest
from scenario import raises
from servers import eventually, free_port
from worker import LARGE, LIBRARIES, PYTHON, Exited, Failed


@pytest.fixture
def stderr(tmp_path):
    with open(tmp_path / "stderr", "w") as file:
        yield file


def lines_with(text, stderr):
    with open(stderr.name) as file:
        return [line for line in file if text in line]


def quorum_of(launch, library, stderr, *servers):
    return launch(library, SimpleNamespace(kind="quorum"), servers=servers, stderr=stderr)


@pytest.mark.parametrize("library", LIBRARIES)
def test_the_default_holder_is_the_host_and_the_process(single, launch, library):
    """Other clients see the holder's name, by default `host:pid`."""
    me = launch(library, single, environment={"DEFAULT_HOLDER": "1"})
    me.acquire(name="lock")
    assert me.holder(name="lock") == f"{socket.gethostname()}:{me.process.pid}"


@pytest.mark.parametrize("library", LIBRARIES)
def test_an_odd_name_gets_one_warning_and_is_used_as_it_is(single, launch, stderr, library):
    """A name with leading or trailing whitespace, or a control character, causes one warning and is used unchanged."""
    me = launch(library, single, stderr=stderr)
    for name in 2 * ["usual name ü", " odd1", "odd2\r", "odd3\x1b[31mname", "\ufeffodd4"]:
        me.acquire(name=name)
        assert single.count(name, "holders") == 1
        me.release()
    eventually(lambda: lines_with("odd4", stderr))
    assert not lines_with("usual", stderr)
    for odd in ("odd1", "odd2", "odd3", "odd4"):
        [warning] = lines_with(odd, stderr)
        assert warning.rstrip("\n").isprintable()


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_missing_module_is_named(plain, launch, library):
    """If the module is missing, the error says so."""
    me = launch(library, SimpleNamespace(kind="single"), servers=[str(plain.port)])
    for request in (me.acquire, me.holder):
        with raises("^(?!LockHeld).*module"):
            request(name="lock")


@pytest.mark.parametrize("library", [library for library in LIBRARIES if library != "node-redis"])  # it connects first
def test_a_wait_for_a_wrong_address_is_not_silent(launch, stderr, library):
    """An unlimited wait reports a wrong address within about one TTL. Python and Go fail, and the others warn."""
    me = launch(library, SimpleNamespace(kind="single"), servers=[str(free_port())], stderr=stderr)
    me.send("acquire", name="lock", ttl=500)
    if library in (*PYTHON, "go"):
        with raises("^(NoQuorum|Unavailable)"):
            me.result()
    else:
        eventually(lambda: lines_with("still waiting", stderr))
        assert not me.has_result()


@pytest.mark.parametrize("library", LARGE)
def test_two_databases_of_one_server_get_one_warning(with_module, launch, stderr, library):
    """A quorum with two databases of one server gets one warning. A quorum with the same database twice is refused."""
    port = with_module.port
    me = quorum_of(launch, library, stderr, f"{port}/0", f"{port}/1", f"{port}/2")
    for _ in range(3):
        me.acquire(name="lock")
        me.release()
    assert len(eventually(lambda: lines_with("database", stderr))) == 1


@pytest.mark.parametrize("library", LARGE)
def test_the_same_database_twice_is_refused(with_module, plain, launch, stderr, library):
    """A quorum with two databases of one server gets one warning. A quorum with the same database twice is refused."""
    port = with_module.port
    me = quorum_of(launch, library, stderr, f"127.0.0.1:{port}/1", f"localhost:{port}/1", str(plain.port))
    with pytest.raises((Failed, Exited)) as refusal:
        me.acquire(name="lock")
    with open(stderr.name) as file:
        said = f"{refusal.value} {file.read()}"
    assert any(words in said for words in ("same server", "one server", "twice")), said
