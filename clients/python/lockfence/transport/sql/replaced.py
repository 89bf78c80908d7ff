"""The values that a fence takes from the objects of a SQLAlchemy session. A program that relies on one gets an error.

The notes about an object are in its state's `info`. They end when the program or a commit expires the attribute,
because the value would then be gone without a fence too.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet, ref

NOTES = "lockfence"

State = Any
"""SQLAlchemy's `InstanceState` of an object."""

_listened_to: WeakSet[Any] = WeakSet()


@dataclass
class Note:
    name: str

    def loses_change(self, state: State) -> bool:
        return False


class Withheld(Note):
    """A relationship that must not load lazily."""


class OldCollection(Note):
    """The program has it in a variable, where it neither saves a change nor shows one."""

    def loses_change(self, state: State) -> bool:
        return self.name not in state.unmodified


@dataclass
class OldValue(Note):
    """The program may have it in a variable, where it saves no change."""

    old: object
    old_fingerprint: bytes | str
    new_fingerprint: bytes | str | None  # until the new value has been changed or replaced

    def loses_change(self, state: State) -> bool:
        if fingerprint(self.old) != self.old_fingerprint:
            return True
        new = state.dict.get(self.name)
        if type(new) not in (dict, list) or fingerprint(new) != self.new_fingerprint:
            self.new_fingerprint = None
            return False
        # A `flag_modified` that finds the new value untouched was meant for a change from before the fence.
        history = state.attrs[self.name].history
        return bool(history.added) and not history.deleted

    def is_needed(self) -> bool:
        """Whether the old value has been changed, or is a `Mutable` that the program still has."""
        if fingerprint(self.old) != self.old_fingerprint:
            return True
        if not hasattr(self.old, "changed"):
            return False
        with suppress(TypeError):  # it allows no weak reference
            old, self.old = ref(self.old), None
            self.old = old()
        return self.old is not None


def reload_columns(session: Any, state: State, names: Collection[str]) -> None:
    before, notes = dict(state.dict), _notes(state)
    _refresh(session, state, names)
    for name, old in before.items():  # this includes the composites of those columns
        if old is not (new := state.dict.get(name)) and not isinstance(old, int | float | str | bytes | None):
            _add_old_value(notes, OldValue(name, old, fingerprint(old), fingerprint(new)))
    _set_notes(session, state, notes)


def _add_old_value(notes: list[Note], latest: OldValue) -> None:
    """An object that never expires can be reloaded without end, so the notes in between stay only if needed."""
    earlier = [note for note in notes if isinstance(note, OldValue) and note.name == latest.name]
    for note in earlier:
        note.new_fingerprint = None
    needless = {id(note) for note in earlier[1:] if not note.is_needed()}
    notes[:] = [note for note in notes if id(note) not in needless]
    notes.append(latest)


def reload_relationship(session: Any, state: State, relationship: Any) -> None:
    name, notes = relationship.key, _notes(state)
    collection = ref(state.dict[name]) if relationship.uselist else None
    _refresh(session, state, [name])
    if collection and collection() is not None and OldCollection(name) not in notes:
        notes.append(OldCollection(name))
    _set_notes(session, state, notes)


def withhold(session: Any, state: State, name: str) -> None:
    notes = _notes(state)
    session.expire(state.obj(), [name])
    _set_notes(session, state, [*notes, Withheld(name)])


def fingerprint(value: object) -> bytes | str:
    """The value's content, which even a class without `__eq__` can be compared by."""
    try:
        return pickle.dumps(value)
    except (pickle.PickleError, TypeError, AttributeError):
        return repr((value, getattr(value, "__dict__", None)))


def _refresh(session: Any, state: State, names: Collection[str]) -> None:
    if names:  # otherwise it would refresh everything
        with suppress(sys.modules["sqlalchemy"].exc.InvalidRequestError):  # the row is gone, as an access will report
            session.refresh(state.obj(), list(names))


def _notes(state: State) -> list[Note]:
    return list(state.info.get(NOTES, ()))


def _set_notes(session: Any, state: State, notes: list[Note]) -> None:
    """Only a session and a class that have needed a note get listeners."""
    if not notes:
        return
    state.info[NOTES] = notes
    listen = sys.modules["sqlalchemy"].event.listen
    if session not in _listened_to:
        listen(session, "before_flush", _refuse_lost_changes)
        listen(session, "do_orm_execute", _refuse_lazy_load)
        _listened_to.add(session)
    if state.class_ not in _listened_to:
        listen(state.class_, "expire", _forget, raw=True)
        listen(state.class_, "refresh", _forget_if_overwritten, raw=True)
        _listened_to.add(state.class_)


def _forget(state: State, names: Collection[str] | None) -> None:
    notes = state.info.pop(NOTES, ())
    if names is not None and (kept := [note for note in notes if note.name not in names]):
        state.info[NOTES] = kept


def _forget_if_overwritten(state: State, context: object, names: Collection[str] | None) -> None:
    if names is None:  # by a query with `populate_existing`
        _forget(state, None)


def _refuse_lost_changes(session: Any, *event: object) -> None:
    for state in map(sys.modules["sqlalchemy"].inspect, session.dirty):
        for note in _notes(state):
            if note.loses_change(state):
                why = "fence_sql has loaded it again, and this change may rely on the old value"
                cure = "roll back, and take it from its object only after the fence"
                raise RuntimeError(f"{state.class_.__name__}.{note.name} cannot be saved: {why}: {cure}")


def _refuse_lazy_load(execution: Any) -> None:
    if execution.is_select and (state := execution.lazy_loaded_from):
        name = execution.loader_strategy_path[-1].key
        if Withheld(name) in _notes(state):
            why = "was loaded before fence_sql, and is filtered or out of date"
            cure = f"after the fence, call session.refresh(obj, [{name!r}]) for all its rows, or load it with a query"
            raise RuntimeError(f"{state.class_.__name__}.{name} {why}: {cure}")
