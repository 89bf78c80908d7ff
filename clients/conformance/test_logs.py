"""What a quorum logs about a failing server, and that no lock waits for the log."""

import fcntl
import os
import time
from contextlib import ExitStack

from scenario import at_once, let_go
from servers import SHORT_TTL, eventually
from topologies import Quorum
from worker import LARGE

WARNS_AFTER = 5  # seconds


def hold_everywhere(quorum, workers):
    for library, me in workers.items():
        me.acquire(name=library, ttl=1000 * SHORT_TTL)
        eventually(lambda name=library: quorum.count(name, "holders") == 3)


def full_pipe(stack):
    reader, writer = os.pipe()
    stack.callback(os.close, reader)
    stack.callback(os.close, writer)
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    return writer


def test_an_outage_and_its_end_are_each_told_once(launch, tmp_path):
    """A server that has kept failing for 5 s gets one warning with its name, and one more when it is back."""
    with Quorum() as quorum, ExitStack() as stack:
        logs = {library: stack.enter_context(open(tmp_path / library, "w")) for library in LARGE}
        hold_everywhere(quorum, {library: launch(library, quorum, stderr=log) for library, log in logs.items()})
        down = quorum.primaries[0]

        def told():
            """For each library and each of its lines about that server, whether it says "back"."""
            texts = ((tmp_path / library).read_text() for library in LARGE)
            return [["back" in line for line in text.splitlines() if f":{down.port}" in line] for text in texts]

        began = time.monotonic()
        down.kill()
        eventually(lambda: any(told()))
        assert time.monotonic() - began > WARNS_AFTER - 1  # a request may have been open already
        eventually(lambda: told() == [[False]] * len(LARGE))
        down.start()
        eventually(lambda: told() == [[False, True]] * len(LARGE))


def test_a_stalled_log_holds_up_nothing(launch):
    """A stalled log never delays a renewal or a release, and delays the report of a lost lock by at most 250 ms."""
    with Quorum() as quorum, ExitStack() as stack:
        workers = {library: launch(library, quorum, stderr=full_pipe(stack)) for library in LARGE}
        hold_everywhere(quorum, workers)
        # In Python, a server that was slow at the grant counts only after a renewal.
        eventually(lambda: all(quorum.state(at, name)["held-ms"] > 1000 for at in quorum.primaries for name in LARGE))
        down, broken, kept = quorum.primaries
        down.kill()
        time.sleep(WARNS_AFTER + 2 + SHORT_TTL)  # a whole lease after the warning

        @at_once(workers, "")
        def _(me, _):
            assert not me.lost()
            quorum.at(broken, "LOCK.BREAK", me.library)
            eventually(me.lost)
            let_go(me)
            me.acquire(name=me.library)
            assert quorum.state(kept, me.library)["holders"] == 1
