"""A query after the fence that filters what a SQLAlchemy session has loaded before the fence."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from orm import Cart, Item, Tag, fill
from sqlalchemy import Engine, StaticPool, create_engine, event, func, orm, select, text, update
from sqlalchemy.orm import Session

from lockfence import sql

CART = select(Cart).where(Cart.id == 1)
WHOLE = CART.options(orm.selectinload(Cart.items))
IS_CHEAP = Item.price < 20
FILTERED = {
    "selectinload": CART.options(orm.selectinload(Cart.items.and_(IS_CHEAP))),
    "joinedload": CART.options(orm.joinedload(Cart.items.and_(IS_CHEAP))),
    "lazyload": CART.options(orm.lazyload(Cart.items.and_(IS_CHEAP))),
    "contains_eager": CART.join(Cart.items).where(IS_CHEAP).options(orm.contains_eager(Cart.items)),
    "criteria": WHOLE.options(orm.with_loader_criteria(Item, IS_CHEAP)),
}
REFUSED = r"Cart\.items was loaded before fence_sql.*populate_existing"


@pytest.fixture
def engine() -> Iterator[Engine]:
    engine = create_engine("sqlite://", poolclass=StaticPool)
    fill(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def session(engine: Engine) -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def load(session: Session, query: Any) -> Any:
    return session.scalars(query).unique().one()


def load_and_fence(session: Session, query: Any = WHOLE) -> Any:
    cart = load(session, query)
    assert cart.items
    sql.advance(session, "lock:a", 1)
    return cart


def ids(members: list[Any]) -> list[int]:
    return [member.id for member in members]


@pytest.mark.parametrize("kind", FILTERED)
def test_a_filter_that_would_be_ignored_is_refused(session: Session, kind: str) -> None:
    cart = load_and_fence(session)
    for _ in range(2):
        with pytest.raises(RuntimeError, match=REFUSED):
            load(session, FILTERED[kind])
    load(session, FILTERED[kind].execution_options(populate_existing=True))
    assert ids(cart.items) == [1]


def test_a_filter_is_refused_below_another_object_and_in_a_legacy_query(session: Session) -> None:
    _cart = load_and_fence(session)
    option = orm.joinedload(Item.cart).selectinload(Cart.items.and_(IS_CHEAP))
    with pytest.raises(RuntimeError, match=REFUSED):
        session.query(Item).filter_by(id=1).options(option).one()
    session.query(Item).filter_by(id=1).options(option).populate_existing().one()


def test_another_filter_is_refused(session: Session) -> None:
    _cart = load_and_fence(session, FILTERED["criteria"])
    with pytest.raises(RuntimeError, match=REFUSED):
        load(session, WHOLE.options(orm.with_loader_criteria(Item, Item.price < 30)))


def test_a_filter_sees_unflushed_changes(session: Session) -> None:
    cart = load_and_fence(session)
    cart.items[0].price = 99
    with pytest.raises(RuntimeError, match=REFUSED):
        load(session, CART.options(orm.selectinload(Cart.items.and_(Item.price < 50))))


def test_an_expression_gets_the_value_of_the_later_query(session: Session) -> None:
    cart = load_and_fence(session, CART.options(orm.with_expression(Cart.bonus, Cart.id + 6)))
    load(session, CART.options(orm.with_expression(Cart.bonus, Cart.id + 100)))
    assert cart.bonus == 101


@pytest.mark.parametrize("kind", FILTERED)
def test_the_same_filter_may_come_before_and_after_the_fence(session: Session, kind: str) -> None:
    cart = load_and_fence(session, FILTERED[kind])
    load(session, FILTERED[kind])
    assert ids(cart.items) == [1]


def test_a_query_that_hides_nothing_leaves_a_collection_alone(session: Session) -> None:
    cart = load_and_fence(session)
    items = cart.items
    session.add(Item(id=5, cart_id=1, price=50))
    load(session, WHOLE)
    load(session, select(Cart).where(Cart.id == 2).options(orm.selectinload(Cart.items.and_(IS_CHEAP))))
    load(session, CART.options(orm.with_loader_criteria(Item, IS_CHEAP)))  # this does not load the items
    load(session, CART.join(Cart.items).options(orm.contains_eager(Cart.items)))
    assert cart.items is items and ids(items) == [1, 2, 3]


def test_a_collection_that_was_loaded_after_the_fence_is_as_without_a_fence(session: Session) -> None:
    cart = load_and_fence(session)
    session.commit()
    assert cart.items
    assert ids(load(session, FILTERED["selectinload"]).items) == [1, 2, 3]


def test_a_session_that_never_expires_is_as_without_a_fence(session: Session) -> None:
    session.expire_on_commit = False
    cart = load_and_fence(session)
    assert load(session, FILTERED["selectinload"]) is cart and ids(cart.items) == [1, 2, 3]


def test_criteria_for_all_queries_cost_no_error_and_no_query(engine: Engine, session: Session) -> None:
    @event.listens_for(session, "do_orm_execute")
    def hide_deleted(execution: orm.ORMExecuteState) -> None:
        if execution.is_select and not execution.is_column_load and not execution.is_relationship_load:
            option = orm.with_loader_criteria(Item, lambda item: item.price > 10, include_aliases=True)
            execution.statement = execution.statement.options(option)

    cart = load_and_fence(session)
    session.execute(update(Item).where(Item.id == 2).values(price=0))
    statements = []
    event.listen(session.connection(), "before_execute", lambda *event: statements.append(event))
    assert session.scalar(select(func.count(Tag.id))) == len(session.scalars(select(Tag)).all())
    assert len(statements) == 2
    assert load(session, WHOLE) is cart and ids(cart.items) == [2, 3]


@pytest.mark.parametrize(
    "query",
    [
        select(Item).join(Item.cart).options(orm.contains_eager(Item.cart).lazyload(Cart.tags)),
        select(Item).options(orm.with_loader_criteria(Item, IS_CHEAP)),
        CART.options(orm.with_expression(Cart.bonus, Cart.id), orm.lazyload(Cart.tags)),
    ],
)
def test_a_query_that_filters_no_kept_collection_runs_once(session: Session, query: Any) -> None:
    _cart = load_and_fence(session, WHOLE.options(orm.selectinload(Cart.items).joinedload(Item.cart)))
    statements = []
    event.listen(session.connection(), "before_execute", lambda *event: statements.append(event))
    session.scalars(query).all()
    assert len(statements) == 1


def test_criteria_are_refused_for_a_collection_that_always_loads(session: Session) -> None:
    _cart = load_and_fence(session)
    with pytest.raises(RuntimeError, match=r"Cart\.tags was loaded before fence_sql"):
        load(session, CART.options(orm.with_loader_criteria(Tag, Tag.id == 1)))


def test_a_lazy_filter_is_tried_only_for_the_objects_of_the_session(session: Session) -> None:
    _cart = load_and_fence(session)
    statements = []
    event.listen(session.connection(), "before_cursor_execute", lambda *event: statements.append(event[2]))
    load(session, select(Cart).where(Cart.id == 2).options(orm.lazyload(Cart.items.and_(IS_CHEAP))))
    assert not [statement for statement in statements if "FROM items" in statement]


def test_an_option_of_the_program_is_left_alone(session: Session) -> None:
    class Tenant(orm.UserDefinedOption):
        context = "shop"

    cart = load_and_fence(session)
    assert load(session, CART.options(Tenant())) is cart


def test_a_listener_for_all_sessions_keeps_its_queue(session: Session) -> None:
    def drop_mail(session: Session, transaction: object) -> None:
        session.info["mail"].clear()

    _cart = load_and_fence(session)
    session.info["mail"] = ["receipt"]
    event.listen(Session, "after_transaction_end", drop_mail)
    try:
        load(session, CART.options(orm.selectinload(Cart.items.and_(Item.price < 50))))
    finally:
        event.remove(Session, "after_transaction_end", drop_mail)
    assert session.info["mail"] == ["receipt"]


def test_a_query_that_writes_does_so_once(session: Session) -> None:
    cart = load_and_fence(session)
    pay = text("UPDATE carts SET total = total + 1 WHERE id = 1 RETURNING id").columns(Cart.id)
    load(session, select(Cart).from_statement(pay).options(orm.selectinload(Cart.items.and_(Item.price < 50))))
    session.commit()
    assert cart.total == 1


def test_a_session_gets_one_listener(session: Session) -> None:
    for _ in range(3):
        _cart = load_and_fence(session)
        session.commit()
    assert len(session.dispatch.do_orm_execute) == 1


def test_sqlalchemy_1_gets_no_listener(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sqlalchemy.__version__", "1.4.54")
    _cart = load_and_fence(session)
    assert not session.dispatch.do_orm_execute
