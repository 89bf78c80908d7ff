"""Disturbed work, which must end as in the previous release. README.md explains the table."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import disturbances as when
from batch import SIZE, Batch, Outcome, Work
from worker import LARGE, LIBRARIES, NODE, PYTHON, SMALL

ALL = tuple(LIBRARIES)
NO_THREADS = ("asyncio", *NODE, "rust", *SMALL)  # Python cannot cancel a thread
SENDS_OWN_COMMANDS = (*PYTHON, *NODE, "go", "jedis")  # the workers of Rust and Lettuce send none


@dataclass
class Row:
    disturbance: Callable[[Batch], Outcome]
    work: Work
    libraries: Sequence[str]
    results: dict[str, int] = field(default_factory=lambda: {"done": SIZE})
    on_cluster: bool = False
    in_ci: Sequence[str] = ()


ONE_CANCELLED = {"done": SIZE - 1, "Cancelled": 1}
REJECTED = {"rejected": SIZE}

TABLE = [
    Row(when.next_waiter_is_cancelled, "waiters", NO_THREADS, ONE_CANCELLED, in_ci=["ioredis", "go"]),
    Row(when.later_waiter_is_cancelled, "waiters", NO_THREADS, ONE_CANCELLED),
    Row(when.lock_is_taken_again, "writes", ALL, REJECTED, in_ci=["asyncio"]),
    Row(when.lock_is_taken_again, "group", ALL, REJECTED),
    Row(when.server_stalls, "writes", ALL, in_ci=["threads"]),
    Row(when.server_stalls_for_long, "writes", NODE),  # the writes of the others have a time limit
    Row(when.server_stalls_for_long, "grants", ALL),
    Row(when.program_sends_blpop, "writes", SENDS_OWN_COMMANDS, in_ci=["node-redis"]),
    Row(when.program_sends_multi, "writes", NODE, in_ci=["ioredis"]),
    Row(when.program_subscribes, "writes", NODE, in_ci=["ioredis"]),
    Row(when.slot_moves_before_requests, "writes", ALL, on_cluster=True),
    Row(when.slot_moves_before_replies, "writes", ALL, on_cluster=True, in_ci=["ioredis"]),
    Row(when.slot_moves_before_replies, "transactions", ALL, on_cluster=True),
    Row(when.user_may_not_check, "writes", ALL, in_ci=["lettuce"]),
    Row(when.user_may_not_check, "grants", ALL),
    Row(when.user_may_check_only_locks, "fence", LARGE, in_ci=["node-redis"]),
    Row(when.link_is_slow, "writes", ALL, in_ci=["go"]),
    Row(when.link_is_slow, "transactions", ALL),
]
