"""The code in docs/sql.md, and the examples in docs/sql."""

import re

from servers import ROOT

# A heading's text ends at the next heading of any level.
SECTIONS = dict(re.findall(r"^##+ (.*?)\n(.*?)(?=^##|\Z)", (ROOT / "docs/sql.md").read_text(), re.S | re.M))

# The examples, by the names that the tests give them.
FILES = {
    "psycopg": "with_psycopg.py",
    "SQLAlchemy": "with_sqlalchemy.py",
    "Django": "with_django.py",
    "PyMySQL": "with_pymysql.py",
    "Retrying safely": "with_retries.py",
    "pg": "pg.ts",
    "Prisma": "prisma.ts",
    "Drizzle": "drizzle.ts",
    "Knex": "knex.ts",
    "TypeORM": "typeorm.ts",
    "Sequelize": "sequelize.ts",
    "JDBC": "Jdbc.java",
    "Spring with JPA": "SpringJpa.java",
    "Spring with JdbcTemplate": "SpringJdbcTemplate.java",
    "database/sql": "database_sql.go",
    "pgx": "pgx.go",
    "GORM": "gorm.go",
}


def listing(file: str) -> str:
    return (ROOT / "docs/sql" / file).read_text()


def blocks(heading: str, language: str = r"\w+") -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", SECTIONS[heading], re.S)


def block(heading: str, language: str) -> str:
    [only] = blocks(heading, language)
    return only


def statements(script: str) -> list[str]:
    return [statement.strip() for statement in re.sub("--.*", "", script).split(";")[:-1]]


def idle_timeout(database: str) -> str:
    """The name of the setting that the page recommends."""
    [setting] = re.findall(rf"^\| {database} \| `(\w+)`", SECTIONS["Running in production"], re.M)
    return setting
