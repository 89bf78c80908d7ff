"""Which idiom runs on which library, how it is ported, and how the port differs."""

from collections.abc import Callable
from typing import NamedTuple

import builds
from situations import Key, Seen


class Library(NamedTuple):
    build: Callable[[], builds.Command]
    old_key: Key
    new_key: Key
    forms: dict[str, str]
    """The guide's words for each form of the port, other than `renewed`, which sets only the TTL."""


class Difference(NamedTuple):
    situation: str
    seen: Seen
    """What the port does, and the original does not."""
    guide: str
    """The words with which the guide warns of it."""


class Row(NamedTuple):
    library: str
    idiom: str
    form: str
    differences: tuple[Difference, ...] = ()


STRING = Key(type="string")
PYTHON = {
    "expiring": "`timeout=N, renew=False`",
    "marker": "`timeout=N, hold_at_least=N`, then release",
    "optional": "A wrapper whose timeout can be `None` needs `renew=timeout is None`",
    "checked": "If you remove them from a loop, stop it when `lock.lost` is set",
    "extended": "They raise `LockLost` once the lock is lost",
}
NODE = {"expiring": "`{ ttl: N, renew: false }`", "marker": "`{ ttl: N, holdAtLeast: N }`, then release"}
DROP_IN = {"unchanged": "Unchanged: `acquire` does not renew"}
GO = {"expiring": "`TTL(N), MaxHold(N)`", "marker": "`TTL(N), HoldAtLeast(N)`, then `Release`"}
JAVA = {"expiring": "`ttl(N).maxHold(N)`", "marker": "`ttl(N).holdAtLeast(N)`, then `unlock`"}
RUST = {"expiring": "`ttl(N).without_renewal()`", "marker": "`ttl(N).hold_at_least(N)`, then release"}

LIBRARIES = {
    "redis-py": Library(builds.python, STRING, Key(), PYTHON),
    "django": Library(builds.python, Key(":1:{}", "string"), Key("lock::1:{}"), PYTHON),
    "python-redis-lock": Library(builds.python, Key("lock:{}", "string"), Key(), PYTHON),
    "redlock5": Library(builds.node, STRING, Key("lockfence:{{{}}}"), DROP_IN),
    "redlock4": Library(builds.node, STRING, Key("lockfence:{{{}}}"), DROP_IN),
    "redis-semaphore": Library(builds.node, Key("mutex:{}", "string"), Key(), NODE),
    "redsync": Library(builds.go, STRING, Key(), GO),
    "redislock": Library(builds.go, STRING, Key(), GO),
    "redisson": Library(builds.java, Key(type="hash"), Key(), JAVA),
    "spring": Library(builds.java, Key("app:{}", "string"), Key("app:{}"), JAVA),
    "rslock": Library(builds.rust, STRING, Key(), RUST),
}


def told(guide: str, **seen: Seen) -> tuple[Difference, ...]:
    return tuple(Difference(situation, each, guide) for situation, each in seen.items())


QUIET_RELEASE = told("Python, Node.js and Java do not raise an error", restart=Seen("ran", "freed"))
RENEWED = told("renews a lock until you release it", exception=Seen("work failed", "kept"))
ROLLBACK = told("Add `renew=False`, because a rollback skips the callback", exception=Seen("work failed", "kept"))
DROPPED = told("Dropping `Held` releases the lock", exception=Seen("work failed", "released"))
GET = told("`GET` fails with `WRONGTYPE`", busy=Seen("raised"))
EXISTS = told("`EXISTS` can return 1 for a free lock", free=Seen("ran, and the key exists", "released"))
DEL_RENEWED = told("If that `DEL` fails, the lock stays renewed", restart=Seen("raised", "kept"))
DEL_DROP_IN = told(
    "`DEL` on a resource does not free it", free=Seen("ran", "expired"), exception=Seen("work failed", "expired")
)
TOKEN = told(
    "`lock.local.token` | Not available", free=Seen("raised", "released"), exception=Seen("raised", "released")
)
REUSE = told(
    "raises `LockError` on the next `acquire`, even if its lease has ended",
    free=Seen("skipped", "released"),
    exception=Seen("skipped", "released"),
    restart=Seen("skipped", "freed"),
)

# The idioms:
#   skip        the library's error, or false, means that someone else has the lock
#   guard       release only if still owned
#   forget      an exception skips the release, and the TTL evicts the holder
#   marker      acquire and never release
#   ignore      a failed release is logged and ignored
#   reuse       one lock object is acquired again after its lease has ended
#   per_call    a client and a lock factory for each call
#   get, exists, delete   these commands on the lock's key
#   token       the caller reads the old library's token
#   on_commit   release after the SQL commit, in a callback
#   many        hundreds of resources in one call
ROWS = [
    Row("redis-py", "skip", "renewed", QUIET_RELEASE),
    Row("redis-py", "guard", "renewed", QUIET_RELEASE),
    Row("redis-py", "forget", "renewed", RENEWED + QUIET_RELEASE),
    Row("redis-py", "forget", "expiring", QUIET_RELEASE),
    Row("redis-py", "forget", "optional", QUIET_RELEASE),
    Row("redis-py", "marker", "marker"),
    Row("redis-py", "ignore", "renewed"),
    Row("redis-py", "reuse", "renewed", REUSE),
    Row("redis-py", "per_call", "renewed", QUIET_RELEASE),
    Row("redis-py", "get", "renewed", GET + QUIET_RELEASE),
    Row("redis-py", "exists", "renewed", EXISTS),
    Row("redis-py", "delete", "renewed", DEL_RENEWED),
    Row("redis-py", "token", "renewed", TOKEN),
    Row("django", "skip", "renewed", QUIET_RELEASE),
    Row("django", "on_commit", "renewed", ROLLBACK + QUIET_RELEASE),
    Row("django", "on_commit", "expiring", QUIET_RELEASE),
    Row("python-redis-lock", "skip", "expiring", QUIET_RELEASE),
    Row("python-redis-lock", "forget", "expiring", QUIET_RELEASE),
    Row("python-redis-lock", "marker", "marker"),
    Row("redlock5", "skip", "unchanged", QUIET_RELEASE),
    Row("redlock5", "forget", "unchanged", QUIET_RELEASE),
    Row("redlock5", "marker", "unchanged"),
    Row("redlock5", "ignore", "unchanged"),
    Row("redlock5", "delete", "unchanged", DEL_DROP_IN),
    Row("redlock5", "many", "unchanged", QUIET_RELEASE),
    Row("redlock4", "skip", "unchanged", QUIET_RELEASE),
    Row("redlock4", "marker", "unchanged"),
    Row("redis-semaphore", "skip", "renewed", QUIET_RELEASE),
    Row("redis-semaphore", "forget", "expiring", QUIET_RELEASE),
    Row("redis-semaphore", "marker", "marker"),
    Row("redis-semaphore", "ignore", "renewed"),
    Row("redsync", "skip", "renewed"),
    Row("redsync", "forget", "renewed", RENEWED),
    Row("redsync", "forget", "expiring"),
    Row("redsync", "marker", "marker"),
    Row("redsync", "ignore", "renewed"),
    Row("redislock", "skip", "expiring"),
    Row("redislock", "forget", "expiring"),
    Row("redislock", "marker", "marker"),
    Row("redisson", "skip", "renewed", QUIET_RELEASE),
    Row("redisson", "guard", "renewed", QUIET_RELEASE),
    Row("redisson", "forget", "expiring", QUIET_RELEASE),
    Row("redisson", "marker", "marker"),
    Row("redisson", "ignore", "renewed"),
    Row("spring", "skip", "expiring", QUIET_RELEASE),
    Row("spring", "forget", "renewed", RENEWED + QUIET_RELEASE),
    Row("spring", "forget", "expiring", QUIET_RELEASE),
    Row("rslock", "skip", "expiring"),
    Row("rslock", "forget", "expiring", DROPPED),
    Row("rslock", "marker", "marker"),
]
