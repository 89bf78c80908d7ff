"""A fenced deposit with SQLAlchemy. See ../sql.md.

A session is fenced on its default bind. If your sessions route reads to a replica, use a plain `Session` on the
primary's engine here.
"""

import os
from datetime import date

import redis
from sqlalchemy import create_engine, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from lockfence import Lockfence

locks = Lockfence(redis.Redis(host="127.0.0.1", port=7379))

engine = create_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"))

class Base(DeclarativeBase):
    pass

class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]
    expiry: Mapped[date | None]

def deposit(account_id, amount):
    with Session(engine, expire_on_commit=False) as session:
        account = session.get_one(Account, account_id)  # loaded before the lock
        session.commit()  # ends the transaction that the lookup began

        with locks.lock(f"lock:account:{account_id}", blocking_timeout=30) as lock, session.begin():
            lock.fence_sql(session)
            session.refresh(account, with_for_update={"of": Account})  # a replica rejects this
            account.balance += amount
