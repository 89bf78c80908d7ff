"""A fenced deposit with psycopg. See ../sql.md.

Without `autocommit=True`, any earlier query begins a transaction, and `transaction()` then creates a savepoint and
does not commit.
"""

import os

import psycopg
import redis

from lockfence import Lockfence

locks = Lockfence(redis.Redis(host="127.0.0.1", port=7379))

def deposit(account_id, amount):
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        with locks.lock(f"lock:account:{account_id}", blocking_timeout=30) as lock, connection.transaction():
            lock.fence_sql(connection)
            [balance] = connection.execute("SELECT balance FROM accounts WHERE id = %s", [account_id]).fetchone()
            connection.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance + amount, account_id])
