"""The options, the fixtures, and the summary of what was measured."""

import subprocess
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from bounds import Bounds
from clients import COMMANDS, WITH_TRANSPORT
from fleet import PASSWORD
from hosts import Network
from setups import Quorum, Setup


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--libraries", default=",".join(COMMANDS), help="the clients to test; default: %(default)s")
    parser.addoption("--seed", type=int, default=1, help="chooses the order, victims and lengths of a history's faults")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "libraries(names): the clients that a test applies to; by default all")
    config.addinivalue_line("markers", "longest: starts first, so that the run does not end with it alone")
    if unknown := set(config.option.libraries.split(",")) - set(COMMANDS):
        raise pytest.UsageError(f"no library is called {', '.join(unknown)}; there are: {', '.join(COMMANDS)}")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: item.get_closest_marker("longest") is None)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    result = yield
    if bounds := pyfuncitem.funcargs.get("bounds"):
        bounds.verify()
    return result


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.section("measured")
    reports = terminalreporter.getreports("passed") + terminalreporter.getreports("failed")
    for report in sorted(reports, key=lambda report: report.nodeid):
        terminalreporter.line(f"{report.head_line}: {report.outcome} in {report.duration:.0f} s")
        for title, figures in report.user_properties:
            terminalreporter.line(f"    {title}: {figures}")


@pytest.fixture
def bounds(record_property: Callable[[str, str], None]) -> Bounds:
    return Bounds(record_property)


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with closing(Network(tmp_path_factory.mktemp("network"))) as network:
        yield network


@pytest.fixture
def password(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives the workers the password of a fleet."""
    monkeypatch.setenv("SERVER_PASSWORD", PASSWORD)
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Gives the servers and sentinels disks that can turn slow."""
    library = tmp_path / "slow_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))


@pytest.fixture
def setup(request: pytest.FixtureRequest, network: Network) -> Setup:
    return request.param(network)


@pytest.fixture
def libraries(request: pytest.FixtureRequest, setup: Setup) -> list[str]:
    names = request.config.option.libraries.split(",")
    if marker := request.node.get_closest_marker("libraries"):
        names = [name for name in names if name in marker.args[0]]
    if isinstance(setup, Quorum):
        names = [name for name in names if name in WITH_TRANSPORT]
    if not names:
        pytest.skip("applies to none of the chosen libraries")
    return names
