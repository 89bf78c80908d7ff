"""A deposit that is safe to retry, with psycopg and asyncio. See ../sql.md."""

import os

import psycopg
import redis.asyncio

from lockfence import Fenced, LockLost, NoQuorum
from lockfence.asyncio import Lockfence

locks = Lockfence(redis.asyncio.Redis(host="127.0.0.1", port=7379))

async def deposit_once(request_id, account_id, amount):
    async with await psycopg.AsyncConnection.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        async with locks.lock(f"lock:account:{account_id}", blocking_timeout=30) as lock, connection.transaction():
            await lock.fence_sql(connection)
            inserted = await connection.execute("INSERT INTO deposits VALUES (%s) ON CONFLICT DO NOTHING", [request_id])
            if inserted.rowcount == 0:
                return  # an earlier attempt has committed
            cursor = await connection.execute("SELECT balance FROM accounts WHERE id = %s", [account_id])
            [balance] = await cursor.fetchone()
            await connection.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance + amount, account_id])

async def deposit(request_id, account_id, amount):
    for retries_left in (2, 1, 0):
        try:
            return await deposit_once(request_id, account_id, amount)
        except (Fenced, LockLost, NoQuorum, psycopg.OperationalError):
            if not retries_left:
                raise
