"""The table of the page's PostgreSQL examples."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from builds import Command, go, java, node, python, spring
from sql_page import FILES, listing

# Regular expressions that must each match once in an example, and their replacements.
Edits = dict[str, str]


def without(beginning: str) -> Edits:
    """Removes a statement. If its line opens a brace, it ends at the next brace with the same indentation."""
    return {rf"^([ \t]+){re.escape(beginning)}(.*\{{\n(.*\n)*?\1\}})?.*\n": ""}


@dataclass(frozen=True)
class Example:
    heading: str
    build: Callable[[str, Path], Command]
    no_fence: Edits
    no_refresh: Edits | None = None
    arguments: tuple[str, ...] = ()

    def __str__(self) -> str:
        return re.sub(r"\W", "-", " ".join([self.heading, *self.arguments]))

    def code(self, edits: Edits) -> str:
        code = listing(FILES[self.heading])
        for pattern, replacement in edits.items():
            code, count = re.subn(pattern, replacement, code, flags=re.M)
            assert count == 1, pattern
        return code


NO_ROW_LOCK = {r", with_for_update=\{.*\}": ""}
REUSED_STRUCT = {"var current Account": "current := account"}

EXAMPLES = [
    Example("psycopg", python, without("lock.fence_sql")),
    Example("SQLAlchemy", python, without("lock.fence_sql") | NO_ROW_LOCK),
    Example("Django", python, without("lock.fence_sql"), without("account = Account.objects"), ("django",)),
    Example("pg", node, without("await lock.fenceSql")),
    Example("Prisma", node, without("await lock.fenceSql")),
    Example("Drizzle", node, without("await lock.fenceSql")),
    Example("Knex", node, without("await lock.fenceSql")),
    Example("TypeORM", node, without("await lock.fenceSql"), without("account = await tx.find")),
    Example("Sequelize", node, without("await lock.fenceSql"), without("await account.reload")),
    Example("JDBC", java, without("lock.fenceSql")),
    Example("Spring with JPA", spring, without("lock.fenceSql"), without("entityManager.refresh")),
    Example("Spring with JdbcTemplate", spring, without("lock.fenceSql")),
    Example("database/sql", go, without("if err := lock.FenceSQL")),
    Example("pgx", go, without("if err := lockfence.FencePgx")),
    Example("GORM", go, without("if err := fenceGorm"), without("if err := tx.First") | REUSED_STRUCT),
    Example(
        "GORM", go, without("if err := fenceGorm"), without("if err := tx.First") | REUSED_STRUCT, ("PrepareStmt",)
    ),
]
# Unlike the others, this example recovers from a lost lock by itself.
RETRY = Example("Retrying safely", python, without("await lock.fence_sql"), arguments=("asyncio",))


def named(heading: str) -> Example:
    return next(example for example in EXAMPLES if example.heading == heading)
