"""A server on which a test can let time pass."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

from support import sh

MINUTE = 60
HOUR = 60 * MINUTE
# Longer than any test lets pass.
LONG_TTL_MS = 1000 * HOUR * 1000


@dataclass
class Clock:
    folder: Path
    shift: int = 0

    def __post_init__(self) -> None:
        sh('cc -shared -fPIC -o clocks.so "$SOURCE" -ldl', self.folder, SOURCE=Path(__file__).with_suffix(".c"))
        (self.folder / "shift").write_bytes(bytes(8))

    @property
    def environment(self) -> dict[str, str]:
        shifted = {"LD_PRELOAD": str(self.folder / "clocks.so"), "LOCKFENCE_TEST_CLOCK": str(self.folder / "shift")}
        return os.environ | shifted

    def advance(self, seconds: int) -> None:
        self.shift += seconds
        # In place, because the server has mapped the file.
        with (self.folder / "shift").open("r+b") as file:
            file.write(self.shift.to_bytes(8, sys.byteorder))
