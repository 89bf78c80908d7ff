"""The blocks on the pages of the manual."""

import json
import re
import shlex
import textwrap

from worker import ROOT


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    """Those in the section with this heading, and in its subsections."""
    _, level, rest = re.split(rf"\n(##+) {re.escape(heading)}\n", (ROOT / "docs" / page).read_text(), maxsplit=1)
    section = re.split(rf"\n#{{2,{len(level)}}} ", rest)[0]
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)]


def procedure(heading: str, *servers: object) -> str:
    """The command of docs/maintenance.md, with these servers or ids in place of the page's."""
    (command,) = blocks("maintenance.md", heading)
    template, count = re.subn(r"10\.0\.0\.\d:\d+|[0-9a-f]{40}", "{}", command.strip())
    assert count == len(servers), f"{heading} names {count} servers"
    return template.format(*servers)


def host_command(purpose: str) -> str:
    """An option from the table in "Restart the servers"."""
    (option,) = re.findall(rf"^\| {purpose} \| `(.*)` \|$", (ROOT / "docs/maintenance.md").read_text(), re.MULTILINE)
    return option


def unit_command(key: str) -> list[str]:
    """A command of the shipped lines for systemd."""
    unit = (ROOT / "packaging/safe-setup/rolling-update.conf").read_text()
    (command,) = re.findall(rf"^{key}=[-+]*(?:/usr/bin/)?(.*)", unit, re.MULTILINE)
    return shlex.split(command)


def pod_command(key: str) -> list[str]:
    """A command of the server's container in the example for Kubernetes."""
    (spec,) = blocks("internals/chart.md", "Writing your own chart", "yaml")
    return json.loads(re.search(rf"{key}:\s+exec: {{ command: (.*) }}", spec)[1])
