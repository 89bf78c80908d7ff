"""What a fence does to the objects of a SQLAlchemy session, with and without another writer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from orm import Cart, Item, Tag, fill
from sqlalchemy import Engine, ForeignKey, NullPool, PickleType, create_engine, event, inspect, orm, select, update
from sqlalchemy.ext.mutable import MutableComposite
from sqlalchemy.orm import Mapped, Session, mapped_column
from sqlalchemy.orm.attributes import flag_modified

from lockfence import sql
from lockfence.transport.sql.replaced import NOTES

CHEAP = select(Cart).join(Cart.items).where(Item.price < 20).options(orm.contains_eager(Cart.items))
WITHHELD = r"Cart.items was loaded before fence_sql.*session.refresh\(obj, \['items'\]\)"
NOT_SAVED = "cannot be saved: fence_sql has loaded it again"


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    engine = create_engine(f"sqlite:///{tmp_path}/db?timeout=60", poolclass=NullPool)
    event.listen(engine, "connect", lambda connection, record: connection.execute("PRAGMA synchronous = OFF"))
    fill(engine)
    return engine


@pytest.fixture(params=[True, False], ids=["expiring", "not-expiring"])
def session(request: pytest.FixtureRequest, engine: Engine) -> Iterator[Session]:
    with Session(engine, expire_on_commit=request.param) as session:
        yield session


@pytest.fixture
def cart(session: Session) -> Cart:
    return session.get_one(Cart, 1, options=[orm.selectinload(Cart.items)])


def fence(session: Session, name: str = "lock:a") -> None:
    sql.advance(session, name, 1)


def elsewhere(engine: Engine, change: Callable[[Cart], object]) -> None:
    with Session(engine) as session, session.begin():
        change(session.get_one(Cart, 1))


def ids(items: list[Item]) -> list[int]:
    return [item.id for item in items]


def test_changes_through_variables_are_saved(session: Session, cart: Cart) -> None:
    items, tags, notes = cart.items, cart.tags, cart.notes
    fence(session)
    fence(session, "lock:b")
    items.append(Item(id=5, price=50))
    tags.clear()
    notes["paid"] = 1
    session.commit()
    session.expire_all()
    assert (ids(cart.items), cart.tags, cart.notes) == ([1, 2, 3, 5], [], {"paid": 1})


def test_a_collection_that_has_lost_its_filter_is_refused(session: Session) -> None:
    cart = session.scalars(CHEAP).unique().one()
    fence(session)
    for _ in range(2):
        with pytest.raises(RuntimeError, match=WITHHELD):
            ids(cart.items)
    session.scalars(CHEAP).unique().one()
    assert ids(cart.items) == [1]


def test_a_filtered_collection_is_refused_until_the_program_would_have_lost_it_anyway(session: Session) -> None:
    cart = session.scalars(CHEAP).unique().one()
    fence(session)
    cart.total = 1
    session.commit()
    if session.expire_on_commit:
        assert ids(cart.items) == [1, 2, 3]
    else:
        with pytest.raises(RuntimeError, match=WITHHELD):
            ids(cart.items)


def test_a_filter_that_sqlalchemy_remembers_needs_no_error(session: Session) -> None:
    cart = session.get_one(Cart, 1, options=[orm.selectinload(Cart.items.and_(Item.price < 30))])
    fence(session)
    cart.items.pop()
    session.commit()
    assert session.scalars(select(Item.id).order_by(Item.id)).all() == [1, 3, 4]


def test_a_filter_on_a_related_object_is_not_dropped(session: Session) -> None:
    option = orm.joinedload(Item.cart).selectinload(Cart.tags.and_(Tag.id == 1))
    item = session.get_one(Item, 1, options=[option])
    fence(session)
    with pytest.raises(RuntimeError, match="filtered or out of date"):
        assert item.cart and item.cart.tags


def test_a_repeated_fence_leaves_a_filtered_collection_alone(session: Session) -> None:
    fence(session)
    cart = session.scalars(CHEAP).unique().one()
    fence(session)
    assert ids(cart.items) == [1]


CURES = {
    "refresh it": lambda session, cart: session.refresh(cart, ["items"]),
    "refresh its object": lambda session, cart: session.refresh(cart),
    "query again": lambda session, cart: session.scalars(select(Cart).options(orm.selectinload(Cart.items))).all(),
    "populate_existing": lambda session, cart: session.get(Cart, 1, populate_existing=True),
    "roll back": lambda session, cart: (session.rollback(), fence(session)),
}


@pytest.mark.parametrize("cure", CURES)
def test_a_collection_that_has_grown_must_be_loaded_again(
    engine: Engine, session: Session, cart: Cart, cure: str
) -> None:
    elsewhere(engine, lambda cart: cart.items.append(Item(id=5, price=50)))
    fence(session)
    with pytest.raises(RuntimeError, match=WITHHELD):
        ids(cart.items)
    CURES[cure](session, cart)
    assert ids(cart.items) == [1, 2, 3, 5]


def test_a_collection_that_is_not_used_needs_no_error(engine: Engine, session: Session, cart: Cart) -> None:
    elsewhere(engine, lambda cart: (cart.tags.append(Tag(id=3)), setattr(cart, "total", 100)))
    fence(session)
    cart.total += 1
    session.commit()
    assert cart.total == 101


def test_a_collection_follows_removals_and_a_new_order(engine: Engine, session: Session, cart: Cart) -> None:
    elsewhere(engine, lambda cart: (cart.tags.pop(), setattr(cart.items[0], "price", 99)))
    fence(session)
    assert (len(cart.tags), ids(cart.items), cart.items[2].price) == (1, [2, 3, 1], 99)


def test_a_collection_that_never_expires_follows_the_order_of_its_own_changes(session: Session, cart: Cart) -> None:
    for first in (1, 2, 3):
        fence(session)
        assert cart.items[0].id == first
        cart.items[0].price += 100
        session.commit()
    cart.items.append(Item(id=5, price=50))
    fence(session)  # a collection with unflushed changes is not sorted


def test_a_listener_for_all_sessions_finds_what_the_program_put_on_the_session(session: Session, cart: Cart) -> None:
    def note_tenant(execution: orm.ORMExecuteState) -> None:
        tenants.update([execution.session.info["tenant"], execution.session.claims.tenant])

    class Claims(dict):
        tenant = "shop"

    tenants: set[str] = set()
    session.info["tenant"], session.claims = "shop", Claims()
    event.listen(Session, "do_orm_execute", note_tenant)
    try:
        fence(session)
    finally:
        event.remove(Session, "do_orm_execute", note_tenant)
    assert tenants == {"shop"}


def test_a_fence_does_not_change_a_collection_that_is_kept_on_the_session(session: Session, cart: Cart) -> None:
    def note_member(cart: Cart, item: Item, initiator: object) -> None:
        added.append(item)

    added: list[Item] = []
    session.info["items"] = session.items = cart.items
    event.listen(Cart.items, "append", note_member)
    try:
        fence(session)
    finally:
        event.remove(Cart.items, "append", note_member)
    assert not added


def test_a_listener_for_all_sessions_can_add_another(session: Session, cart: Cart) -> None:
    def watch(execution: orm.ORMExecuteState) -> None:
        event.listen(execution.session, "after_transaction_end", lambda *event: None)
        watched.add(execution.session)

    watched: set[Session] = set()
    session.expire_on_commit = False  # only then does the fence check the collection's order in a scratch session
    event.listen(Session, "do_orm_execute", watch)
    try:
        fence(session)
    finally:
        event.remove(Session, "do_orm_execute", watch)
    assert watched - {session}


def test_a_listener_for_all_sessions_sees_no_transaction_end_at_a_fence(session: Session, cart: Cart) -> None:
    def send_mail(session: Session, transaction: object) -> None:
        sent.extend(session.info.pop("mail", ()))

    sent: list[str] = []
    session.info["mail"] = ["receipt"]
    event.listen(Session, "after_transaction_end", send_mail)
    try:
        sql.advance(session, "lock:a", 1)
    finally:
        event.remove(Session, "after_transaction_end", send_mail)
    assert not sent


def test_a_collection_loses_the_members_that_its_own_session_has_deleted(session: Session, cart: Cart) -> None:
    for remaining in ([1, 2, 3], [2, 3], [3]):
        fence(session)
        assert ids(cart.items) == remaining
        session.delete(cart.items[0])
        session.commit()


def test_a_deleted_member_does_not_cost_a_collection_its_changes(session: Session, cart: Cart) -> None:
    session.delete(cart.items[0])
    session.flush()
    cart.items.append(Item(id=5, price=50))
    fence(session)
    session.commit()
    session.expire_all()
    assert ids(cart.items) == [2, 3, 5]


def test_a_deleted_member_does_not_hide_one_that_no_longer_passes_the_filter(engine: Engine, session: Session) -> None:
    session.expire_on_commit = False
    cart = session.get_one(Cart, 1, options=[orm.selectinload(Cart.items.and_(Item.price < 40))])
    session.delete(cart.items[0])
    session.commit()
    elsewhere(engine, lambda cart: setattr(cart.items[-1], "price", 99))
    fence(session)
    with pytest.raises(RuntimeError, match=WITHHELD):
        ids(cart.items)


def test_a_reference_follows_its_foreign_key(engine: Engine, session: Session) -> None:
    item = session.get_one(Item, 1, options=[orm.joinedload(Item.cart)])
    elsewhere(engine, lambda cart: setattr(cart.items[0], "cart_id", 2))
    fence(session)
    assert item.cart and item.cart.id == 2


def test_an_outdated_collection_with_unflushed_changes_is_refused(engine: Engine, session: Session, cart: Cart) -> None:
    cart.items.pop()
    elsewhere(engine, lambda cart: cart.items.append(Item(id=5, price=50)))
    with pytest.raises(RuntimeError, match=r"Cart\.items was changed before fence_sql"):
        fence(session)


@pytest.mark.filterwarnings("ignore:This collection has been invalidated")
def test_a_change_to_an_outdated_collection_is_refused(engine: Engine, session: Session, cart: Cart) -> None:
    tags = cart.tags
    elsewhere(engine, lambda cart: cart.tags.pop())
    fence(session)
    tags.append(Tag(id=3))
    del tags
    with pytest.raises(RuntimeError, match=f"Cart.tags {NOT_SAVED}"):
        session.commit()


@pytest.mark.parametrize("name", ["notes", "plain"])
@pytest.mark.parametrize("is_old", [True, False])
def test_only_a_current_mutable_value_is_saved(
    engine: Engine, session: Session, cart: Cart, name: str, is_old: bool
) -> None:
    old = getattr(cart, name)
    elsewhere(engine, lambda cart: setattr(cart, name, {"theirs": 1}))
    fence(session)
    (old if is_old else getattr(cart, name))["ours"] = 1
    flag_modified(cart, name)
    if is_old:
        with pytest.raises(RuntimeError, match=f"Cart.{name} {NOT_SAVED}"):
            session.commit()
    else:
        session.commit()
        session.refresh(cart)
        assert getattr(cart, name) == {"theirs": 1, "ours": 1}


def test_a_change_that_is_flagged_only_after_the_fence_is_refused(session: Session, cart: Cart) -> None:
    cart.plain["paid"] = 1
    fence(session)
    flag_modified(cart, "plain")
    with pytest.raises(RuntimeError, match=f"Cart.plain {NOT_SAVED}"):
        session.commit()


def test_a_column_that_a_new_object_has_left_empty_is_read_again(engine: Engine, session: Session) -> None:
    session.add(item := Item(id=5, price=50))
    session.commit()
    assert (item.cart_id, item.cart) == (None, None)
    with Session(engine) as other, other.begin():
        other.get_one(Item, 5).cart_id = 2
    fence(session)
    assert item.cart_id == 2 and item.cart


def test_a_column_that_a_query_has_left_out_is_not_loaded(session: Session) -> None:
    cart = session.get_one(Cart, 1, options=[orm.load_only(Cart.total), orm.defer(Cart.notes, raiseload=True)])
    fence(session)
    assert vars(cart).keys().isdisjoint({"notes", "plain"})


def test_a_reloaded_value_may_be_assigned_again(engine: Engine, session: Session, cart: Cart) -> None:
    elsewhere(engine, lambda cart: setattr(cart, "plain", {"done": 1}))
    fence(session)
    cart.plain = {"done": 1}
    session.commit()


def test_a_reloaded_value_may_be_changed_and_changed_back(engine: Engine, session: Session, cart: Cart) -> None:
    elsewhere(engine, lambda cart: setattr(cart, "plain", {"busy": 0}))
    for busy in (1, 0):
        fence(session)
        cart.plain["busy"] = busy
        flag_modified(cart, "plain")
        session.commit()
    session.refresh(cart)
    assert cart.plain == {"busy": 0}


def test_a_reloaded_value_may_be_changed_to_an_earlier_one(engine: Engine, session: Session, cart: Cart) -> None:
    for busy in (1, 0):
        with engine.begin() as other:
            other.execute(update(Cart).values(plain={"busy": busy}))
        fence(session)
        if not cart.plain["busy"]:
            cart.plain["busy"] = 1
            flag_modified(cart, "plain")
        session.commit()
    session.refresh(cart)
    assert cart.plain == {"busy": 1}


def test_many_reloads_leave_few_notes(engine: Engine, session: Session, cart: Cart) -> None:
    session.expire_on_commit = False
    first, sizes = cart.notes, []
    for number in (1, 2, 3):
        _in_variable = cart.items
        with engine.begin() as other:
            other.execute(update(Cart).values(notes={"theirs": number}))
            other.execute(update(Item).where(Item.id == number).values(cart_id=2))
        fence(session)
        session.commit()
        sizes.append(len(inspect(cart).info[NOTES]))
    assert sizes[1] == sizes[2]
    first["ours"] = 1
    with pytest.raises(RuntimeError, match=f"Cart.notes {NOT_SAVED}"):
        session.commit()


def test_a_mutable_value_from_between_two_reloads_is_refused(engine: Engine, session: Session, cart: Cart) -> None:
    session.expire_on_commit = False
    kept = []
    for number in (1, 2, 3):
        kept.append(cart.notes)
        with engine.begin() as other:
            other.execute(update(Cart).values(notes={"theirs": number}))
        fence(session)
        session.commit()
    kept[1]["ours"] = 1
    with pytest.raises(RuntimeError, match=f"Cart.notes {NOT_SAVED}"):
        session.commit()


def test_a_collection_stays_if_only_its_members_have_changed(engine: Engine, session: Session, cart: Cart) -> None:
    items = cart.items
    items.pop()
    elsewhere(engine, lambda cart: setattr(cart.items[0], "price", 11))
    fence(session)
    items.append(Item(id=5, price=50))
    session.commit()
    session.expire_all()
    assert [item.price for item in cart.items] == [11, 20, 50]


def test_a_member_that_no_longer_passes_the_filter_is_not_kept(engine: Engine, session: Session) -> None:
    cart = session.get_one(Cart, 1, options=[orm.selectinload(Cart.items.and_(Item.price < 40))])
    elsewhere(engine, lambda cart: setattr(cart.items[2], "price", 99))
    fence(session)
    with pytest.raises(RuntimeError, match=WITHHELD):
        ids(cart.items)


def test_an_empty_reference_follows_a_foreign_key_that_is_not_loaded(engine: Engine, session: Session) -> None:
    with Session(engine) as other:
        other.execute(update(Item).values(cart_id=None))
        other.commit()
        item = session.get_one(Item, 1, options=[orm.load_only(Item.price), orm.joinedload(Item.cart)])
        other.execute(update(Item).values(cart_id=2))
        other.commit()
    fence(session)
    assert item.cart


class Other(orm.DeclarativeBase):
    pass


@dataclass
class Point(MutableComposite):
    x: int
    y: int

    def __setattr__(self, name: str, value: int) -> None:
        object.__setattr__(self, name, value)
        self.changed()


class Incomparable:
    pass


class Shape(Other):
    __tablename__ = "shapes"
    layer: Mapped[int] = mapped_column(primary_key=True)
    id: Mapped[int] = mapped_column(primary_key=True)
    kind: Mapped[str]
    center: Mapped[Point] = orm.composite(mapped_column("x"), mapped_column("y"))
    extra = mapped_column(PickleType)
    __mapper_args__ = {"polymorphic_on": "kind", "polymorphic_identity": "shape"}  # noqa: RUF012


class Circle(Shape):
    radius: Mapped[int | None] = mapped_column()
    diameter = orm.column_property(radius * 2)
    __mapper_args__ = {"polymorphic_identity": "circle"}  # noqa: RUF012


def test_subclasses_composites_and_expressions(engine: Engine, session: Session) -> None:
    Other.metadata.create_all(engine)
    with Session(engine) as other:
        other.add(theirs := Circle(layer=1, id=2, center=Point(0, 0), radius=1, extra=Incomparable()))
        other.commit()
        circle = session.get_one(Circle, (1, 2))
        center, extra = circle.center, circle.extra
        theirs.radius, theirs.center.y = 2, 5
        other.commit()
    fence(session)
    assert (circle.diameter, circle.center, circle.extra) == (4, Point(0, 5), extra)
    center.x = 1
    with pytest.raises(RuntimeError, match=f"Circle.center {NOT_SAVED}"):
        session.commit()


class Song(Other):
    __tablename__ = "songs"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]


class Track(Other):
    __tablename__ = "tracks"
    album_id: Mapped[int] = mapped_column(ForeignKey("albums.id"), primary_key=True)
    song_id: Mapped[int] = mapped_column(ForeignKey("songs.id"), primary_key=True)
    position: Mapped[int]
    hit: Mapped[Song | None] = orm.relationship(
        primaryjoin="and_(Song.id == Track.song_id, Song.title == 'hit')", viewonly=True
    )


class Album(Other):
    __tablename__ = "albums"
    id: Mapped[int] = mapped_column(primary_key=True)
    songs: Mapped[list[Song]] = orm.relationship(secondary="tracks", order_by=Track.position.desc(), viewonly=True)
    by_title: Mapped[dict[str, Song]] = orm.relationship(
        secondary="tracks", collection_class=orm.attribute_keyed_dict("title"), viewonly=True
    )


@pytest.fixture
def album(engine: Engine, session: Session) -> Album:
    Other.metadata.create_all(engine)
    with Session(engine) as other, other.begin():
        other.add_all([Album(id=1), Song(id=1, title="a"), Song(id=2, title="b")])
        other.add_all(Track(album_id=1, song_id=number, position=number) for number in (1, 2))
    return session.get_one(Album, 1)


def test_a_collection_follows_the_order_of_its_links(session: Session, album: Album) -> None:
    songs = album.songs
    fence(session)
    assert album.songs is songs
    session.execute(update(Track).values(position=-Track.position))
    fence(session, "lock:b")
    assert [song.id for song in album.songs] == [1, 2]


def test_a_dictionary_follows_the_keys_of_its_members(engine: Engine, session: Session, album: Album) -> None:
    assert album.by_title.keys() == {"a", "b"}
    with engine.begin() as other:
        other.execute(update(Song).where(Song.id == 1).values(title="c"))
    fence(session)
    assert album.by_title.keys() == {"b", "c"}


def test_an_empty_reference_follows_the_condition_of_its_join(engine: Engine, session: Session, album: Album) -> None:
    track = session.get_one(Track, (1, 1))
    assert not track.hit
    with engine.begin() as other:
        other.execute(update(Song).values(title="hit"))
    fence(session)
    assert track.hit
