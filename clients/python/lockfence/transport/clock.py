"""The clock of leases. It cannot be set, and it runs on while the machine is suspended."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

now: Callable[[], float] = partial(time.monotonic)  # freezegun would replace the bare function in users' tests
if hasattr(time, "CLOCK_BOOTTIME"):
    now = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":  # there `monotonic` stops during sleep
    now = partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)
