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
from .sessions import identities, is_query_expression, scratch_session, stored_members

EAGER = ("joined", "selectin", "subquery", "immediate", False)

_by_transaction: WeakKeyDictionary[Any, Kept] = WeakKeyDictionary()
_listened_to: WeakSet[Any] = WeakSet()


class Kept:
    """The relationships and expressions that were loaded at the fence, and that no query has confirmed since."""

    def __init__(self, states: Sequence[State]) -> None:
        self.names = WeakKeyDictionary({state: names for state in states if (names := _filterable(state))})
        self._attributes = {state.mapper.attrs[name] for state, names in self.names.items() for name in names}
        self._options_at_load = {state.load_options for state in self.names}

    def may_be_filtered_by(self, statement: Any) -> bool:
        """Such a query runs twice, so it must name a kept attribute. SQLAlchemy has no public way to read an option."""
        orm, options = sys.modules["sqlalchemy"].orm, statement._with_options
        steps = [step for option in options if isinstance(option, orm.Load) for step in option.context]
        steps = [step for step in steps if not self._attributes.isdisjoint(step.path[-2:])]
        if any(step._extra_criteria or "eager_from_alias" in step.local_opts for step in steps):
            return True
        if not steps and self._attributes.isdisjoint(_eager_relationships(statement)):
            return False
        # The criteria for all queries, as for soft deletes, have been applied already.
        criteria = [option for option in options if _is_criteria(option)]
        return not all(_has_criteria(earlier, each) for each in criteria for earlier in self._options_at_load)


def watch_queries(session: Any) -> None:
    """Until the transaction ends. The session is synchronous, and expires its objects at a commit."""
    if sys.modules["sqlalchemy"].__version__.startswith("1."):  # its loader options have another form
        return
    kept = _by_transaction[session.get_transaction()] = Kept(session.identity_map.all_states())
    if kept.names and session not in _listened_to:
        sys.modules["sqlalchemy"].event.listen(session, "do_orm_execute", _check_query)
        _listened_to.add(session)


def _filterable(state: State) -> set[str]:
    names = {each.key for each in state.mapper.column_attrs if is_query_expression(each)}
    to_many = (each for each in state.mapper.relationships if each.direction.name != "MANYTOONE")
    names |= {each.key for each in to_many if each.lazy not in ("raise", "raise_on_sql", "noload")}
    return names.intersection(state.unmodified, state.dict)


def _eager_relationships(statement: Any) -> list[Any]:
    """Those that the selected classes load without an option."""
    mappers = [sys.modules["sqlalchemy"].inspect(each) for each in _selected_classes(statement)]
    return [each for mapper in mappers for each in mapper.relationships if each.lazy in EAGER]


def _selected_classes(statement: Any) -> list[type]:
    types = (column["type"] for column in getattr(statement, "column_descriptions", ()))
    return [each for each in types if isinstance(each, type) and hasattr(each, "__mapper__")]


def _is_criteria(option: Any) -> bool:
    return isinstance(option, sys.modules["sqlalchemy"].orm.LoaderCriteriaOption)


def _has_criteria(options: Sequence[Any], criteria: Any) -> bool:
    return any(_is_criteria(each) and each.where_criteria.compare(criteria.where_criteria) for each in options)


def _check_query(execution: Any) -> None:
    session = execution.session
    kept = _by_transaction.get(session.get_transaction()) if session.in_transaction() else None
    if not (kept and kept.names and _loads_objects(execution)):
        return
    if not kept.may_be_filtered_by(execution.statement):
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
    return bool(_selected_classes(execution.statement))


def _try_query(execution: Any) -> list[Any]:
    """The objects that the query loads into a session of its own. A savepoint undoes what a CTE may write."""
    sqlalchemy, session = sys.modules["sqlalchemy"], execution.session
    if execution.load_options._autoflush:
        session._autoflush()
    with scratch_session(session, join_transaction_mode="create_savepoint") as scratch:
        scratch.get_bind = lambda **arguments: session.connection(bind_arguments=arguments)
        options = {"execution_options": execution.local_execution_options, "bind_arguments": execution.bind_arguments}
        _rows = scratch.execute(execution.statement, execution.parameters, **options).freeze()
        twins = [state for state in scratch.identity_map.all_states() if state.key in session.identity_map]
        for state in twins:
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
