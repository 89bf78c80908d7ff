"""A small shop in SQLAlchemy, with the kinds of attribute that a fence must not damage."""

from __future__ import annotations

from typing import Any

from sqlalchemy import JSON, Column, Engine, ForeignKey, Table, select
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, query_expression, relationship

from lockfence import sql


class Base(DeclarativeBase):
    pass


links = Table("links", Base.metadata, Column("cart", ForeignKey("carts.id")), Column("tag", ForeignKey("tags.id")))


class Tag(Base):
    __tablename__ = "tags"
    id: Mapped[int] = mapped_column(primary_key=True)


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    cart_id: Mapped[int | None] = mapped_column(ForeignKey("carts.id"))
    price: Mapped[int]
    cart: Mapped[Cart | None] = relationship(back_populates="items")


class Cart(Base):
    __tablename__ = "carts"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[int] = mapped_column(default=0)
    notes: Mapped[dict[str, int]] = mapped_column(MutableDict.as_mutable(JSON), default=dict)
    plain: Mapped[dict[str, int]] = mapped_column(JSON, default=dict)
    bonus: Mapped[int | None] = query_expression()
    items: Mapped[list[Item]] = relationship(back_populates="cart", cascade="all, delete-orphan", order_by=Item.price)
    tags: Mapped[list[Tag]] = relationship(secondary=links, lazy="selectin", order_by=Tag.id)


def fill(engine: Engine) -> None:
    """Cart 1 has the items 1 to 3, and cart 2 has item 4. An item's price is ten times its ID."""
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        sql.create_table(session)
        for table in reversed(Base.metadata.sorted_tables):
            session.execute(table.delete())
        items = [Item(id=number, price=10 * number) for number in (1, 2, 3, 4)]
        session.add_all([Cart(id=1, items=items[:3], tags=[Tag(id=1), Tag(id=2)]), Cart(id=2, items=items[3:])])


def stored(engine: Engine) -> dict[str, list[Any]]:
    with engine.connect() as connection:
        tables = Base.metadata.tables.items()
        return {name: sorted(map(tuple, connection.execute(select(table))), key=repr) for name, table in tables}
