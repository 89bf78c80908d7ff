"""While nobody else writes, a random SQLAlchemy program stores the same rows with and without fences, or is refused."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any

import pytest
from orm import Cart, Item, Tag, fill, stored
from sqlalchemy import Engine, StaticPool, create_engine, orm, select
from sqlalchemy.orm.attributes import flag_modified

from lockfence import sql

SEEDS = 500 if os.environ.get("LOCKFENCE_LENGTH") in ("long", "full") else 100
CARTS = select(Cart).where(Cart.id == 1)
RELOADABLE = {
    "lazy": CARTS,
    "selectinload": CARTS.options(orm.selectinload(Cart.items)),
    "joinedload": CARTS.options(orm.joinedload(Cart.items).joinedload(Item.cart)),
    "subqueryload": CARTS.options(orm.subqueryload(Cart.items)),
    "load_only": CARTS.options(orm.load_only(Cart.total), orm.lazyload(Cart.tags)),
    "with_expression": CARTS.options(orm.with_expression(Cart.bonus, Cart.id + 6)),
    "criteria": CARTS.options(orm.with_loader_criteria(Item, Item.id != 1)),
    "and_": CARTS.options(orm.selectinload(Cart.items.and_(Item.id != 3))),
}
# SQLAlchemy keeps no trace of this filter.
FILTERED = {
    "contains_eager": CARTS.join(Cart.items).where(Item.price < 20).options(orm.contains_eager(Cart.items)),
}


@dataclass
class Program:
    """Each public method is a step. `variables` has the values that the program has taken from its cart."""

    session: orm.Session
    cart: Cart
    variables: dict[str, Any] = field(default_factory=dict)
    numbers: Iterator[int] = field(default_factory=lambda: count(100))

    def _value(self, name: str) -> Any:
        return self.variables[name] if name in self.variables else getattr(self.cart, name)

    def keep_items(self) -> None:
        self.variables["items"] = self.cart.items

    def keep_others(self) -> None:
        self.variables |= {"tags": self.cart.tags, "notes": self.cart.notes, "plain": self.cart.plain}

    def add_item(self) -> None:
        self._value("items").append(Item(id=next(self.numbers), price=25))

    def add_item_through_backref(self) -> None:
        self.session.add(Item(id=next(self.numbers), price=5, cart=self.cart))

    def orphan_item(self) -> None:
        if items := self._value("items"):
            items.pop()

    def move_item(self) -> None:
        other = self.session.get_one(Cart, 2)
        for item in self._value("items")[:1]:
            item.cart = other

    def raise_prices(self) -> None:
        for item in self._value("items"):
            item.price += 1

    def add_tag(self) -> None:
        self._value("tags").append(Tag(id=next(self.numbers)))

    def remove_tag(self) -> None:
        if tags := self._value("tags"):
            tags.pop(0)

    def change_mutable_value(self) -> None:
        self._value("notes")[str(next(self.numbers))] = 1

    def change_plain_value(self) -> None:
        self._value("plain")[str(next(self.numbers))] = 1
        flag_modified(self.cart, "plain")

    def add_up(self) -> None:
        self.cart.total += sum(item.price for item in self._value("items")) + (self.cart.bonus or 0)

    def flush(self) -> None:
        self.session.flush()

    def commit(self) -> None:
        self.session.commit()
        if self.session.expire_on_commit:
            self.variables.clear()


def purge(program: Program) -> None:
    program.session.flush()
    for item in program._value("items"):
        program.session.delete(item)


def delete_cart(program: Program) -> None:
    program.session.flush()
    program.session.delete(program.cart)


STEPS = [step for name, step in vars(Program).items() if callable(step) and not name.startswith("_")]
ENDINGS = [Program.add_up, Program.flush, purge, delete_cart]


def run(engine: Engine, seed: int, queries: dict[str, Any], fence: Callable[[orm.Session, str], None]) -> object:
    random = Random(seed)
    settings = {"expire_on_commit": random.random() < 0.5, "autoflush": random.random() < 0.8}
    fill(engine)
    with orm.Session(engine, **settings) as session:
        program = Program(session, session.scalars(random.choice(list(queries.values()))).unique().one())
        # Otherwise the garbage collector would decide which objects the session still has.
        _kept = [session.get(Cart, 2), *session.scalars(select(Item))]
        for name in ("lock:a", random.choice(["lock:a", "lock:b"]), None):
            for step in random.choices(STEPS, k=random.randrange(4)):
                step(program)
            if name:
                fence(session, name)
        random.choice(ENDINGS)(program)
        session.commit()
    return stored(engine)


def refused_seeds(queries: dict[str, Any]) -> list[int]:
    engine, refused = create_engine("sqlite://", poolclass=StaticPool), []
    for seed in range(SEEDS):
        expected = run(engine, seed, queries, lambda session, name: None)
        try:
            assert run(engine, seed, queries, lambda session, name: sql.advance(session, name, 1)) == expected, seed
        except RuntimeError as error:
            assert "fence_sql" in str(error), seed
            refused.append(seed)
        except KeyError as error:  # SQLAlchemy's own, for a removal from a collection that is no longer its object's
            assert error.args == ("items",), seed
            refused.append(seed)
    engine.dispose()
    return refused


# The random programs do things that SQLAlchemy warns of, and a warning must not count as a refusal.
pytestmark = [pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning"), pytest.mark.timeout(SEEDS)]


def test_an_ordinary_program_is_never_changed_or_refused() -> None:
    assert refused_seeds(RELOADABLE) == []


def test_a_program_with_contains_eager_is_never_changed_in_silence() -> None:
    assert len(refused_seeds(FILTERED)) < SEEDS  # some do not use the collection after a fence
