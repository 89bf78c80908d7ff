"""What a failed round prints."""

from collections import Counter
from collections.abc import Iterator

from .checks import Finding
from .round import Round
from .setups import Setup

FINDINGS = 3  # of each kind
EVENTS = 12


def report(findings: list[Finding], round_: Round, setup: Setup) -> str:
    counts = Counter(finding.kind for finding in findings)
    lines = [", ".join(f"{kind}: {count}" for kind, count in counts.items())]
    for kind in counts:
        for finding in [each for each in findings if each.kind == kind][:FINDINGS]:
            lines += ["", f"{kind} at {finding.name}: {finding.text}", *_last_events(finding.name, round_, setup)]
    return "\n".join(lines)


def _last_events(name: str, round_: Round, setup: Setup) -> Iterator[str]:
    yield "  the lock's last holders:"
    steps = [(step, visit) for step, visit in round_.steps() if name in visit.request.names]
    yield from (f"    {step} {visit}" for step, visit in steps[-EVENTS:])
    for server, transcript in setup.transcripts.items():
        if commands := transcript.commands_for(name):
            yield f"  its last commands on port {server.port}:"
            yield from (f"    {command}" for command in commands[-EVENTS:])
