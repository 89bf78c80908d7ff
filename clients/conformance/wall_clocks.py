"""Servers whose wall clocks a test sets. Leases and quarantines run by the monotonic clock, which stays as it is."""

import struct
import subprocess

from servers import ROOT


class WallClocks:
    def __init__(self, folder):
        self.folder, self.library, self.shifts = folder, folder / "wall_clock.so", {}
        self.passed = 0
        source = ROOT / "crates/testkit/src/wall_clock.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.library, source, "-ldl"], check=True)

    def environment(self, ahead):
        """For a server whose clock is that many seconds ahead."""
        file = self.folder / f"ahead-{ahead}"
        file.touch()
        self.shifts[file] = ahead
        self.advance(0)
        return {"LD_PRELOAD": str(self.library), "LOCKFENCE_TEST_CLOCK": str(file)}

    def advance(self, seconds):
        self.passed += seconds
        for file, ahead in self.shifts.items():
            with file.open("r+b") as mapped:  # in place, because running servers have mapped it
                mapped.write(struct.pack("l", self.passed + ahead))
