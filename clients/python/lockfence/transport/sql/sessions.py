"""Brings the objects of a SQLAlchemy session up to date at a fence. Even a new query would return their old values.

Only what differs from the database is loaded again. Expiring everything would drop the filters of collections, and cut
off the collections and mutable values that the program has in variables.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from .replaced import State, fingerprint, reload_columns, reload_relationship, withhold

ROWS_PER_QUERY = 500

Identity = tuple[Any, ...]

Places = dict[Identity, object]
"""The members of a relationship in their order, each with its key if the collection is a dictionary."""

Outdated = tuple[State, Any, set[Identity]]
"""An object, its relationship, and the members that no filter can have excluded."""


def catch_up(session: Any) -> None:
    """The session is synchronous. Its unflushed changes stay as they are."""
    inspect, deleted = sys.modules["sqlalchemy"].inspect, session.deleted
    instances = list(session.identity_map.values())  # reloading one object could free another
    states = [inspect(each) for each in instances if each not in deleted]
    with session.no_autoflush:
        changed = dict(_changed_columns(session, states))
        _update_columns(session, changed)
        _update_relationships(session, list(_changed_relationships(session, states, changed)))


def _changed_columns(session: Any, states: Iterable[State]) -> Iterator[tuple[State, list[str]]]:
    alike = defaultdict(list)
    for state in states:
        if names := _loaded_columns(state):
            alike[state.mapper, names].append(state)
    for (mapper, names), group in alike.items():
        query = sys.modules["sqlalchemy"].select(*_attributes(mapper.class_, names)).select_from(mapper)
        rows = dict(_rows(session, query, mapper.class_, group))
        for state in group:
            if (row := rows.get(state.identity)) is None:
                yield state, list(names)
            elif changed := [name for name, new in zip(names, row, strict=True) if _differs(state, name, new)]:
                yield state, changed


def _loaded_columns(state: State) -> tuple[str, ...]:
    """Those that are unchanged. The value of a `query_expression` is known only to the query that has loaded it."""
    usable = state.unmodified - set(_key_names(state.mapper))
    columns = (each for each in state.mapper.column_attrs if each.key in usable and not _loads_on_access(state, each))
    return tuple(each.key for each in columns if not is_query_expression(each))


def is_query_expression(column: Any) -> bool:
    return ("query_expression", True) in column.strategy_key


def _loads_on_access(state: State, column: Any) -> bool:
    """A column that was never set on a new object has no value either, but it reads as None without a query."""
    name = column.key
    return name not in state.dict and (column.deferred or name in state.expired_attributes or name in state.callables)


def _differs(state: State, name: str, stored: object) -> bool:
    loaded = state.dict.get(name)
    try:
        if state.mapper.column_attrs[name].expression.type.compare_values(loaded, stored):
            return False
    except (TypeError, ValueError):  # the comparison of two NumPy arrays has no truth value
        pass
    return fingerprint(loaded) != fingerprint(stored)


def _update_columns(session: Any, changed: Mapping[State, list[str]]) -> None:
    """A change that was made before the fence must still fail its version check."""
    children = _changed_through_parents(session) if changed else set()
    for state, names in changed.items():
        version = state.mapper.version_id_col
        if version is not None and (state.modified or state in children):
            names = [name for name in names if name != state.mapper.get_property_by_column(version).key]
        reload_columns(session, state, names)


def _changed_through_parents(session: Any) -> set[State]:
    """The objects that a flush may move or delete, although they do not count as modified."""
    inspect = sys.modules["sqlalchemy"].inspect
    moved: list[Any] = []
    orphans: list[Any] = []
    for parent in map(inspect, [*session.new, *session.dirty, *session.deleted]):
        for relationship in parent.mapper.relationships:
            history = parent.attrs[relationship.key].history  # this can load a replaced object, but no collection
            if relationship.direction.name == "ONETOMANY":
                moved += [*(history.added or ()), *(history.deleted or ())]
            if relationship.cascade.delete_orphan:
                orphans += history.deleted or ()
    doomed = set()
    while orphans:
        if (orphan := orphans.pop()) is not None and (state := inspect(orphan)) not in doomed:
            doomed.add(state)
            for relationship in state.mapper.relationships:
                if relationship.cascade.delete:
                    orphans += state.attrs[relationship.key].history.sum()
    return doomed | {inspect(child) for child in moved if child is not None}


def _changed_relationships(
    session: Any, states: Iterable[State], changed: Mapping[State, list[str]]
) -> Iterator[Outdated]:
    """Those that differ from the database, because of another client's write or because of `contains_eager`."""
    alike = defaultdict(list)
    for state in states:
        for relationship in state.mapper.relationships:
            if _may_be_outdated(state, relationship, changed.get(state, ())):
                alike[state.mapper, relationship].append(state)
    for (_, relationship), group in alike.items():
        stored, is_ordered_by_links = stored_members(session, relationship, group), _is_ordered_by_links(relationship)
        for state in group:
            members = identities(state, relationship)
            must_shrink = relationship.key in state.unmodified and _has_deleted_member(state, relationship)
            is_whole = members == stored[state.identity]
            is_arranged = relationship.order_by or isinstance(state.dict[relationship.key], Mapping)
            has_changed_member = not changed.keys().isdisjoint(_loaded_members(state, relationship))
            # A member that the session itself has changed does not differ from its row, but may be out of place.
            may_be_unsorted = is_arranged and not session.expire_on_commit and relationship.key in state.unmodified
            hides_moves = is_ordered_by_links or may_be_unsorted
            may_have_moved = (is_arranged and has_changed_member) or (hides_moves and len(members) > 1)
            if is_whole and not may_have_moved and not (state.load_options and has_changed_member):
                if must_shrink:
                    yield state, relationship, members
                continue
            # The options of the object's query have its `and_` filters and criteria.
            now = _query_again(session, state, relationship, state.load_options) if state.load_options else None
            if now is None and is_whole:
                now = _query_again(session, state, relationship, ())
            if now is None:
                yield state, relationship, members
            elif must_shrink or now.keys() != members or (may_have_moved and _has_moved(state, relationship, now)):
                yield state, relationship, members & now.keys()


def _is_ordered_by_links(relationship: Any) -> bool:
    """The rows of a many-to-many table have no objects that would show a change."""
    if relationship.secondary is None or not relationship.order_by:
        return False
    return relationship.secondary in sys.modules["sqlalchemy"].select(*relationship.order_by).get_final_froms()


def _may_be_outdated(state: State, relationship: Any, changed_columns: Sequence[str]) -> bool:
    if relationship.key not in state.dict or relationship.lazy in ("noload", "dynamic", "write_only"):
        return False
    if relationship.direction.name != "MANYTOONE":
        return True
    if relationship.key not in state.unmodified:
        return False
    if state.dict[relationship.key] is not None:
        return True
    if len(getattr(relationship.primaryjoin, "clauses", ())) > len(relationship.local_remote_pairs):
        return True  # its join has a condition besides the foreign key
    # A reference that is empty although its foreign key has not changed is either right or filtered.
    names = state.unloaded.union(changed_columns)
    columns = {column for each in state.mapper.column_attrs if each.key in names for column in each.columns}
    return not columns.isdisjoint(relationship.local_columns)


def _loaded_members(state: State, relationship: Any) -> set[State]:
    """Without the unflushed changes, and without the objects that the session itself has deleted."""
    inspect = sys.modules["sqlalchemy"].inspect
    instances = state.attrs[relationship.key].history.non_added()
    return {member for each in instances if each is not None and not (member := inspect(each)).was_deleted}


def _has_deleted_member(state: State, relationship: Any) -> bool:
    """SQLAlchemy leaves such an object in its collections until they expire, which may be never."""
    inspect = sys.modules["sqlalchemy"].inspect
    instances = state.attrs[relationship.key].history.non_added()
    return any(each is not None and inspect(each).was_deleted for each in instances)


def identities(state: State, relationship: Any) -> set[Identity]:
    return {member.identity for member in _loaded_members(state, relationship)}


def _places(state: State, relationship: Any) -> Places:
    """Without the unflushed changes."""
    inspect, value = sys.modules["sqlalchemy"].inspect, state.dict[relationship.key]
    keys = {id(member): key for key, member in value.items()} if isinstance(value, Mapping) else {}
    members = state.attrs[relationship.key].history.unchanged or ()
    return {inspect(member).identity: keys.get(id(member)) for member in members if member is not None}


def _has_moved(state: State, relationship: Any, now: Places) -> bool:
    before = {member: key for member, key in _places(state, relationship).items() if member in now}
    after = {member: key for member, key in now.items() if member in before}
    return before != after or bool(relationship.order_by and list(before) != list(after))


def _query_again(session: Any, state: State, relationship: Any, options: Sequence[Any]) -> Places | None:
    """Loads the relationship into a session of its own. The result is None if that is not possible."""
    if not _share_database(session, state.mapper, relationship.mapper):
        return None
    sqlalchemy = sys.modules["sqlalchemy"]
    with scratch_session(session, bind=session.connection(bind_arguments={"mapper": state.mapper})) as scratch:
        try:
            if (twin := scratch.get(state.mapper, state.identity, options=options)) is None:
                return None
            getattr(twin, relationship.key)
        except (sqlalchemy.exc.ArgumentError, sqlalchemy.exc.InvalidRequestError):  # the query was for another class
            return None
        return _places(sqlalchemy.inspect(twin), relationship)


def scratch_session(session: Any, **settings: object) -> Any:
    """A listener for all sessions may read what the program has put on its own, but must not see this transaction."""
    scratch = sys.modules["sqlalchemy"].orm.Session(info=_copies(session.info), **settings)
    vars(scratch).update(_copies({name: value for name, value in vars(session).items() if not hasattr(scratch, name)}))
    for name in ("after_transaction_create", "after_begin", "after_transaction_end"):
        # SQLAlchemy has no public way to skip the listeners of the class.
        getattr(scratch.dispatch, name).for_modify(scratch.dispatch).parent_listeners = ()
    return scratch


def _copies(values: Mapping[Any, Any]) -> dict[Any, Any]:
    """Other subclasses are shared. A copy of a relationship's collection would add its members to its owner again."""
    plain = (list, set, dict, defaultdict)
    return {key: value.copy() if type(value) in plain else value for key, value in values.items()}


def stored_members(session: Any, relationship: Any, states: Sequence[State]) -> Mapping[Identity, Any]:
    """For objects of one class."""
    sqlalchemy, mapper, stored = sys.modules["sqlalchemy"], states[0].mapper, defaultdict(set)
    if not _share_database(session, mapper, relationship.mapper):
        return defaultdict(lambda: None)  # no query can join two databases, so only a reload tells
    parent = sqlalchemy.orm.aliased(mapper, flat=True)
    query = sqlalchemy.select(*_attributes(relationship.entity.entity, _key_names(relationship.mapper)))
    query = query.join_from(parent, getattr(parent, relationship.key))
    for identity, member in _rows(session, query, parent, states):
        stored[identity].add(member)
    return stored


def _share_database(session: Any, mapper: Any, other: Any) -> bool:
    return session.get_bind(mapper=mapper) is session.get_bind(mapper=other)


def _update_relationships(session: Any, changed: Sequence[Outdated]) -> None:
    """SQLAlchemy keeps no trace of `contains_eager`, so a new member may be another client's, or a hidden one."""
    grown = []
    for state, relationship, permitted in changed:
        name = relationship.key
        if name not in state.unmodified:
            why = "was changed before fence_sql, but is filtered or out of date"
            raise RuntimeError(f"{state.class_.__name__}.{name} {why}: roll back, and change it after the fence")
        reload_relationship(session, state, relationship)
        if relationship.direction.name != "MANYTOONE" and not identities(state, relationship) <= permitted:
            grown.append((state, name))
    for state, name in grown:  # last, because the eager loaders of a reload would fill it again
        withhold(session, state, name)


def _rows(session: Any, query: Any, entity: Any, states: Sequence[State]) -> Iterator[tuple[Identity, tuple[Any, ...]]]:
    """Runs the query for these objects of one class. Each row comes with the identity of its object."""
    key = _attributes(entity, _key_names(states[0].mapper))
    for start in range(0, len(states), ROWS_PER_QUERY):
        batch = [state.identity for state in states[start : start + ROWS_PER_QUERY]]
        if len(key) == 1:
            condition = key[0].in_([value for (value,) in batch])
        else:
            condition = sys.modules["sqlalchemy"].tuple_(*key).in_(batch)
        for row in session.execute(query.add_columns(*key).where(condition)):
            yield tuple(row[-len(key) :]), tuple(row[: -len(key)])


def _key_names(mapper: Any) -> list[str]:
    return [mapper.get_property_by_column(column).key for column in mapper.primary_key]


def _attributes(entity: Any, names: Iterable[str]) -> list[Any]:
    return [getattr(entity, name) for name in names]
