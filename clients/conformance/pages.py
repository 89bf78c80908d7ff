"""The code of the manual's pages."""

import re

from worker import ROOT


def blocks(page: str, language: str) -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


def replaced(program: str, pattern: str, text: str) -> str:
    program, count = re.subn(pattern, lambda _: text, program, count=1)
    assert count == 1, pattern
    return program
