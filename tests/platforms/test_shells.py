"""The manual's install commands give their programs the same arguments in cmd and PowerShell as in sh."""

import re
import sys

import pytest
from tools import from_conda, run
from worker import ROOT

LIBRARY_PAGES = [f"clients/{name}/README.md" for name in ("python", "node", "go", "java")]
PAGES = "README.md", "docs/install.md", "packaging/README.md", *LIBRARY_PAGES
COMMAND = re.compile(r"(?:^|`)((?:pip install|npm install|mvn|go mod|go get|cargo add|docker) [^`\n]+)", re.MULTILINE)
POWERSHELL = {
    "POWERSHELL_TELEMETRY_OPTOUT": "1",
    "POWERSHELL_UPDATECHECK": "Off",
    "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
}


@pytest.mark.parametrize("page", PAGES)
def test_install_commands(wine, page):
    text = (ROOT / page).read_text().replace("$REPO", "file:///srv/lockfence").replace("$COMMIT", "0123abc")
    commands = COMMAND.findall(text)
    assert commands
    assert not [command for command in commands if "*" in command], "Windows shells expand no wildcards"
    (wine.project / "show.py").write_text("import sys; print(sys.argv[1:])")
    script = "\n".join(f"env '{sys.executable}' show.py {command}" for command in commands)
    expected = run("sh", "-c", script, cwd=wine.project).splitlines()

    powershell = from_conda("powershell", "powershell=7.5") / "bin/pwsh"
    assert run(powershell, "-NoProfile", "-c", script, cwd=wine.project, **POWERSHELL).splitlines() == expected
    assert [wine.run(f"python show.py {command}") for command in commands] == expected
