"""The blocks on the pages of the manual."""

import re
import textwrap

from worker import ROOT


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    section = (ROOT / "docs" / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)]


def procedure(heading: str, **values: object) -> str:
    """The block of docs/maintenance.md, with these values in the variables that an operator adjusts."""
    (block,) = blocks("maintenance.md", heading)
    for name, value in values.items():
        block, count = re.subn(rf"^( *{name}=).*", rf"\g<1>{value}", block, count=1, flags=re.MULTILINE)
        assert count, f"{heading} has no variable {name}"
    return block


def host_command(purpose: str) -> str:
    """A command from the table in "Restart the servers", in quotes."""
    (command,) = re.findall(rf"^\| {purpose} \| `(.*)` \|$", (ROOT / "docs/maintenance.md").read_text(), re.MULTILINE)
    return f'"{command}"'
