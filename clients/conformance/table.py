"""Disturbed work, and each accepted difference between a release and today's code. README.md explains the table."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import disturbances as when
from batch import SIZE, Batch, Outcome, Work
from releases import V1_1, V1_2
from worker import DEFER_WRITES, LARGE, LIBRARIES, NODE, PYTHON, SMALL

ALL = tuple(LIBRARIES)
NO_THREADS = ("asyncio", *NODE, "rust", *SMALL)  # Python cannot cancel a thread
ON_USERS_CLIENT = (*PYTHON, *NODE, "go", "jedis")  # Rust and Lettuce write on connections of their own


@dataclass
class Difference:
    reason: str
    releases: Sequence[str]
    libraries: Sequence[str]
    aspects: set[str]
    needs_setting: bool = False
    is_certain: bool = True  # it shows in every run, or else the row no longer tests what it should

    def applies(self, release: str, library: str, has_setting: bool) -> bool:
        return release in self.releases and library in self.libraries and (has_setting or not self.needs_setting)


@dataclass
class Row:
    disturbance: Callable[[Batch], Outcome]
    work: Work
    libraries: Sequence[str]
    differences: Sequence[Difference] = ()
    results: dict[str, int] = field(default_factory=lambda: {"done": SIZE})  # of today's code
    on_cluster: bool = False
    in_ci: Sequence[str] = ()


STALE_WRITES = Difference(
    "A corrected wrong result: queued writes ran with the token of the next hold.",
    [V1_2],
    ["asyncio"],
    {"results", "order", "data"},
)
NEWEST_FIRST = Difference(
    "A corrected wrong result: one cancelled waiter counted as a backlog, so the newest waiter went next.",
    [V1_2],
    [*NODE, "rust", *SMALL],
    {"order"},
    is_certain=False,
)
CONFIRM_BEHIND = Difference(
    "A corrected wrong result: writes were confirmed behind the program's later command.",
    [V1_2],
    NODE,
    {"waiting", "results", "order"},
    needs_setting=True,
)
MOVED_WRITES = Difference(
    "A corrected wrong result: the confirmation of deferred writes followed the slot, so they stayed in doubt.",
    [V1_2],
    DEFER_WRITES,
    {"results", "order"},
    needs_setting=True,
)
MOVED_TRANSACTIONS = Difference(
    "A corrected wrong result: the confirmation of a transaction followed the slot, so it stayed in doubt.",
    [V1_1, V1_2],
    ALL,
    {"results", "order"},
    needs_setting=True,
)
GIVEN_UP = Difference(
    "A corrected wrong result: a moved slot counted as a failover, so a write with a slow reply was given up.",
    [V1_1, V1_2],
    PYTHON,
    {"results", "order", "data"},
    is_certain=False,
)
REDIRECTED = Difference(
    "A corrected wrong result: of many writes that got MOVED at once, some lost their connection.",
    [V1_1],
    ["asyncio"],
    {"results", "data"},
    is_certain=False,
)
KEEPS_DEFERRING = Difference(
    "A corrected wrong result: the library went on deferring after a refused confirmation, so each burst failed.",
    [V1_2],
    [*NODE, "lettuce"],
    {"results", "order", "data"},
    needs_setting=True,
)
CONFIRM_BY_FENCE = Difference(
    "A corrected wrong result: the library confirmed by the fence's key, which the user may not check.",
    [V1_2],
    [*NODE, "rust"],
    {"first errors", "results", "order"},
    needs_setting=True,
)
FIRST_BURST = Difference(
    "The releases disagree: from 1.2.0 on a library defers, and only a refusal shows it that it may not confirm.",
    [V1_1],
    DEFER_WRITES,
    {"first errors"},
    needs_setting=True,
)
NO_ORDER = Difference(
    "The releases disagree: concurrent writes to one key keep their order only from 1.2.0 on.",
    [V1_1],
    ["asyncio"],
    {"order"},
    is_certain=False,
)

ONE_CANCELLED = {"done": SIZE - 1, "Cancelled": 1}
REJECTED = {"rejected": SIZE}

TABLE = [
    Row(when.next_waiter_is_cancelled, "waiters", NO_THREADS, [NEWEST_FIRST], ONE_CANCELLED, in_ci=["ioredis", "go"]),
    Row(when.later_waiter_is_cancelled, "waiters", NO_THREADS, [], ONE_CANCELLED),
    Row(when.lock_is_taken_again, "writes", ALL, [STALE_WRITES], REJECTED, in_ci=["asyncio"]),
    Row(when.lock_is_taken_again, "group", ALL, [STALE_WRITES], REJECTED),
    Row(when.server_stalls, "writes", ALL, [NO_ORDER], in_ci=["threads"]),
    Row(when.server_stalls_for_long, "writes", NODE),  # the writes of the others have a time limit
    Row(when.server_stalls_for_long, "grants", ALL),
    Row(when.program_sends_blpop, "writes", ON_USERS_CLIENT, [CONFIRM_BEHIND, NO_ORDER], in_ci=["node-redis"]),
    Row(when.program_sends_multi, "writes", NODE, [CONFIRM_BEHIND], in_ci=["ioredis"]),
    Row(when.program_subscribes, "writes", NODE, [CONFIRM_BEHIND], in_ci=["ioredis"]),
    Row(when.slot_moves_before_requests, "writes", ALL, [REDIRECTED, GIVEN_UP, NO_ORDER], on_cluster=True),
    Row(
        when.slot_moves_before_replies,
        "writes",
        ALL,
        [MOVED_WRITES, GIVEN_UP, NO_ORDER],
        on_cluster=True,
        in_ci=["ioredis"],
    ),
    Row(when.slot_moves_before_replies, "transactions", ALL, [MOVED_TRANSACTIONS, GIVEN_UP, NO_ORDER], on_cluster=True),
    Row(when.user_may_not_check, "writes", ALL, [KEEPS_DEFERRING, FIRST_BURST, NO_ORDER], in_ci=["lettuce"]),
    Row(when.user_may_not_check, "grants", ALL, [KEEPS_DEFERRING, FIRST_BURST]),
    Row(when.user_may_check_only_locks, "fence", LARGE, [CONFIRM_BY_FENCE, NO_ORDER], in_ci=["node-redis"]),
    Row(when.link_is_slow, "writes", ALL, [NO_ORDER], in_ci=["go"]),
    Row(when.link_is_slow, "transactions", ALL, [NO_ORDER]),
]
