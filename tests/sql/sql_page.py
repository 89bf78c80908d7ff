"""The code in docs/sql.md."""

import re

from servers import ROOT

# A heading's text ends at the next heading of any level.
SECTIONS = dict(re.findall(r"^##+ (.*?)\n(.*?)(?=^##|\Z)", (ROOT / "docs/sql.md").read_text(), re.S | re.M))


def blocks(heading: str, language: str = r"\w+") -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", SECTIONS[heading], re.S)


def block(heading: str, language: str) -> str:
    [only] = blocks(heading, language)
    return only


def statements(script: str) -> list[str]:
    return [statement.strip() for statement in re.sub("--.*", "", script).split(";")[:-1]]


def idle_timeout(database: str) -> str:
    """The name of the setting that the page recommends."""
    [setting] = re.findall(rf"^\| {database} \| `(\w+)`", SECTIONS["Running in production"], re.M)
    return setting
