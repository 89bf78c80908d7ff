"""One adapter for each kind of SQL connection. None of their packages is imported unless the user has."""

from __future__ import annotations

import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping
from enum import Enum
from inspect import iscoroutinefunction
from typing import Any

from .driver import resolved

PSYCOPG_IDLE = 0


class Dialect(Enum):
    POSTGRESQL = "postgresql"
    SQLITE = "sqlite"


class Database(ABC):
    """Statements go through the user's own object, so that they raise the errors which the user expects."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = iscoroutinefunction(connection.commit)

    @abstractmethod
    async def rows(self, statement: str, parameters: Mapping[str, object]) -> Any:
        """The statement has its parameters in the form `:name`."""

    @abstractmethod
    async def define(self, statements: Mapping[Dialect, str]) -> None:
        """Runs one of them, and commits unless a transaction was open."""

    @abstractmethod
    async def is_in_transaction(self) -> bool: ...


class Plain(Database):
    """sqlite3 or psycopg."""

    def __init__(self, connection: Any, dialect: Dialect) -> None:
        super().__init__(connection)
        self._dialect = dialect

    async def rows(self, statement: str, parameters: Mapping[str, object]) -> Any:
        statement = statement if self._dialect is Dialect.SQLITE else _with_percent(statement)
        cursor = await resolved(self._connection.execute(statement, parameters))
        return await resolved(cursor.fetchall())

    async def define(self, statements: Mapping[Dialect, str]) -> None:
        was_open = await self.is_in_transaction()
        await resolved(self._connection.execute(statements[self._dialect]))
        if not was_open:
            await resolved(self._connection.commit())

    async def is_in_transaction(self) -> bool:
        return _is_in_transaction(self._connection)


class Django(Database):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._dialect = _dialect(connection.vendor)

    async def rows(self, statement: str, parameters: Mapping[str, object]) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(_with_percent(statement), parameters)
            return cursor.fetchall()

    async def define(self, statements: Mapping[Dialect, str]) -> None:
        with self._connection.cursor() as cursor:
            cursor.execute(statements[self._dialect])

    async def is_in_transaction(self) -> bool:
        return _is_in_transaction(self._connection.connection)


class SqlAlchemy(Database):
    """A connection or a session, for threads or for asyncio."""

    async def _bound(self) -> Any:
        is_session = hasattr(self._connection, "get_bind")
        return await resolved(self._connection.connection()) if is_session else self._connection

    async def rows(self, statement: str, parameters: Mapping[str, object]) -> Any:
        bound = await self._bound()
        _dialect(bound.dialect.name)
        return (await resolved(bound.execute(sys.modules["sqlalchemy"].text(statement), parameters))).all()

    async def define(self, statements: Mapping[Dialect, str]) -> None:
        was_open = self._connection.in_transaction()
        bound = await self._bound()
        await resolved(bound.exec_driver_sql(statements[_dialect(bound.dialect.name)]))
        if not was_open:
            await resolved(self._connection.commit())

    async def is_in_transaction(self) -> bool:
        bound = await self._bound()
        pooled = await bound.get_raw_connection() if self.is_async else bound.connection
        return _is_in_transaction(pooled.driver_connection)


def database_of(connection: Any) -> Database:
    if _is(connection, "sqlite3.Connection"):
        return Plain(connection, Dialect.SQLITE)
    if _is(connection, "psycopg.Connection", "psycopg.AsyncConnection"):
        return Plain(connection, Dialect.POSTGRESQL)
    if _is(connection, "django.db.backends.base.base.BaseDatabaseWrapper", "django.utils.connection.ConnectionProxy"):
        return Django(connection)
    if _is(connection, "sqlalchemy.orm.scoped_session", "sqlalchemy.ext.asyncio.async_scoped_session"):
        return SqlAlchemy(connection())
    kinds = ("engine.Connection", "orm.Session", "ext.asyncio.AsyncConnection", "ext.asyncio.AsyncSession")
    if _is(connection, *(f"sqlalchemy.{kind}" for kind in kinds)):
        return SqlAlchemy(connection)
    raise TypeError(
        "this needs a connection of psycopg 3, sqlite3, Django or SQLAlchemy, or a session of SQLAlchemy, "
        f"not {type(connection).__module__}.{type(connection).__name__}"
    )


def _is(connection: object, *classes: str) -> bool:
    paths = (path.rpartition(".") for path in classes)
    return any(isinstance(connection, getattr(sys.modules.get(module), name, ())) for module, _, name in paths)


def _dialect(name: str) -> Dialect:
    try:
        return Dialect(name)
    except ValueError:
        raise TypeError(f"fences in SQL work on PostgreSQL and SQLite, not on {name}") from None


def _with_percent(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)


def _is_in_transaction(connection: Any) -> bool:
    """Of a driver's own connection. Under Django or SQLAlchemy it may be another driver's."""
    if hasattr(connection, "in_transaction"):  # sqlite3, aiosqlite
        return bool(connection.in_transaction)
    if hasattr(connection, "is_in_transaction"):  # asyncpg
        return bool(connection.is_in_transaction())
    if hasattr(connection, "info"):  # psycopg 2 and 3
        return bool(connection.info.transaction_status != PSYCOPG_IDLE)
    return not connection.autocommit
