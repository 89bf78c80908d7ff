"""The attributes that a fence leaves loaded in a SQLAlchemy session. A later query must not have its filter ignored.

SQLAlchemy lets a query fill only the attributes that are not loaded, so a program that expects the fence to expire its
objects would get a whole collection where it has asked for a part.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from .replaced import State, fingerprint
from .sessions import identities, is_query_expression, stored_members

_by_transaction: WeakKeyDictionary[Any, Kept] = WeakKeyDictionary()
_listened_to: WeakSet[Any] = WeakSet()


class Kept:
    """The relationships and expressions that were loaded at the fence, and that no query has confirmed since."""

    def __init__(self, states: Sequence[State]) -> None:
        self.names = WeakKeyDictionary({state: names for state in states if (names := _filterable(state))})
        self._options_at_load = {state.load_options for state in self.names}

    def may_be_filtered_by(self, option: Any) -> bool:
        """SQLAlchemy has no public way to read a loader option."""
        if _is_criteria(option):  # those for all queries, as for soft deletes, have been applied already
            return not all(_has_criteria(options, option) for options in self._options_at_load)
        steps = getattr(option, "context", ())
        return any(step._extra_criteria or "eager_from_alias" in step.local_opts for step in steps)


def watch_queries(session: Any) -> None:
    """Until the transaction ends. The session is synchronous, and expires its objects at a commit."""
    kept = _by_transaction[session.get_transaction()] = Kept(session.identity_map.all_states())
    if kept.names and session not in _listened_to:
        sys.modules["sqlalchemy"].event.listen(session, "do_orm_execute", _check_query)
        _listened_to.add(session)


def _filterable(state: State) -> set[str]:
    names = {each.key for each in state.mapper.column_attrs if is_query_expression(each)}
    names |= {each.key for each in state.mapper.relationships if each.lazy not in ("raise", "raise_on_sql", "noload")}
    return names.intersection(state.unmodified, state.dict)


def _is_criteria(option: Any) -> bool:
    return isinstance(option, sys.modules["sqlalchemy"].orm.LoaderCriteriaOption)


def _has_criteria(options: Sequence[Any], criteria: Any) -> bool:
    return any(_is_criteria(each) and each.where_criteria.compare(criteria.where_criteria) for each in options)


def _check_query(execution: Any) -> None:
    session = execution.session
    kept = _by_transaction.get(session.get_transaction()) if session.in_transaction() else None
    if not (kept and kept.names and _loads_objects(execution)):
        return
    if not any(map(kept.may_be_filtered_by, execution.statement._with_options)):
        return
    inspect = sys.modules["sqlalchemy"].inspect
    for twin in _try_query(execution):
        instance = session.identity_map.get(inspect(twin).key)
        if instance is not None and (state := inspect(instance)) in kept.names:
            for name in kept.names[state] & _filterable(inspect(twin)):
                if name in state.dict and name in state.unmodified:
                    _check_attribute(session, state, inspect(twin), name)
                kept.names[state].remove(name)


def _loads_objects(execution: Any) -> bool:
    """Of the program's own queries, without those that replace what is loaded."""
    if not execution.is_select or not execution.is_orm_statement:
        return False
    if execution.is_column_load or execution.is_relationship_load or execution.load_options._populate_existing:
        return False
    return any(isinstance(column["type"], type) for column in getattr(execution.statement, "column_descriptions", ()))


def _try_query(execution: Any) -> list[Any]:
    """The objects that the query loads into a session of its own. A savepoint undoes what a CTE may write."""
    sqlalchemy, session = sys.modules["sqlalchemy"], execution.session
    if execution.load_options._autoflush:
        session._autoflush()
    with sqlalchemy.orm.Session(info=session.info, join_transaction_mode="create_savepoint") as scratch:
        scratch.get_bind = lambda **arguments: session.connection(bind_arguments=arguments)
        options = {"execution_options": execution.local_execution_options, "bind_arguments": execution.bind_arguments}
        _rows = scratch.execute(execution.statement, execution.parameters, **options).freeze()
        for state in scratch.identity_map.all_states():
            for name in _lazily_filtered(state):
                with suppress(sqlalchemy.exc.InvalidRequestError):  # it is `raiseload`
                    getattr(state.obj(), name)
        return list(scratch)


def _lazily_filtered(state: State) -> list[str]:
    """The relationships that the query has left to a loader of its own, as `lazyload` with `and_` does."""
    return [name for name in state.callables if name in state.mapper.relationships]


def _check_attribute(session: Any, state: State, twin: State, name: str) -> None:
    """A collection is not replaced, because the program may have used it since the fence, or have it in a variable."""
    if (relationship := state.mapper.relationships.get(name)) is None:
        if fingerprint(state.dict[name]) != fingerprint(twin.dict[name]):
            session.expire(state.obj(), [name])
    elif (wanted := identities(twin, relationship)) != identities(state, relationship):
        with session.no_autoflush:
            stored = stored_members(session, relationship, [state])[state.identity]
        if stored is None or not stored <= wanted:
            why = "was loaded before fence_sql, so this query's filter would be ignored"
            cure = f"add execution_options(populate_existing=True), or first call session.expire(obj, [{name!r}])"
            raise RuntimeError(f"{state.class_.__name__}.{name} {why}: {cure}")
