"""The commands of the manual."""

import re
import textwrap

from cluster import ROOT, image
from release import Release

FIRST_PAGE = "packaging/helm/kubernetes.md"
TASKS_PAGE = "packaging/helm/kubernetes-tasks.md"
TLS_PAGE = "packaging/helm/kubernetes-tls.md"


def blocks(heading: str, language: str = "sh", page: str = FIRST_PAGE) -> list[str]:
    section = re.split(r"\n##+ ", (ROOT / page).read_text().split(f"# {heading}\n")[1])[0]
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)]


def task(heading: str) -> list[str]:
    return blocks(heading, page=TASKS_PAGE)


def inline(beginning: str, page: str = FIRST_PAGE) -> str:
    (code,) = re.findall(f"`({re.escape(beginning)}[^`]*)`", (ROOT / page).read_text())
    return code


def follow(release: Release, block: str) -> str:
    if release.tls:
        block = re.sub("(redis-cli|lockfence-maintain) (?!--tls)", r"\1 --tls ", block)
    if release.server.startswith("valkey"):
        block = block.replace("redis-cli", "valkey-cli")
    printed = release.cluster.sh(f"image={image(release.server)}\n{block}")
    for expected in re.findall("^# => (.*)", block, re.MULTILINE):
        assert expected in printed.splitlines(), printed
    return printed
