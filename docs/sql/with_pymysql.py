"""A fenced deposit on MySQL or MariaDB. See ../sql.md.

This program needs `pip install pymysql`, and a database named `bank` with the `accounts` table.
"""

import pymysql
import redis

from lockfence import Fenced, Lockfence

locks = Lockfence(redis.Redis(host="127.0.0.1", port=7379))

class OldSnapshot(Exception):
    pass

def fence_mysql(cursor, lock):
    cursor.execute("SAVEPOINT lockfence_needs_a_transaction")
    cursor.execute("RELEASE SAVEPOINT lockfence_needs_a_transaction")  # fails in autocommit mode
    cursor.execute("INSERT INTO lockfence_fences (name, token) VALUES (%s, 0) ON DUPLICATE KEY UPDATE token = token", [lock.name])
    cursor.execute("SELECT token, uses FROM lockfence_fences WHERE name = %s FOR UPDATE", [lock.name])
    token, uses = cursor.fetchone()
    if token > lock.token:
        raise Fenced("a later holder has used the fence")
    cursor.execute("SELECT token, uses FROM lockfence_fences WHERE name = %s", [lock.name])
    if cursor.fetchone() != (token, uses):
        raise OldSnapshot("roll back, keep the lock, and retry")
    cursor.execute("UPDATE lockfence_fences SET token = GREATEST(token, %s), uses = uses + 1 WHERE name = %s", [lock.token, lock.name])

def deposit(connection, account_id, amount):
    with locks.lock(f"lock:account:{account_id}", blocking_timeout=30) as lock, connection.cursor() as cursor:
        for retries_left in (2, 1, 0):
            try:
                fence_mysql(cursor, lock)
                cursor.execute("SELECT balance FROM accounts WHERE id = %s", [account_id])
                [balance] = cursor.fetchone()
                cursor.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance + amount, account_id])
                connection.commit()
                return
            except Exception as error:
                connection.rollback()
                is_old_snapshot = isinstance(error, OldSnapshot) or error.args[:1] == (1020,)
                if not (is_old_snapshot and retries_left):
                    raise

with pymysql.connect(unix_socket="/run/mysqld/mysqld.sock", database="bank", autocommit=False) as connection:
    connection.cursor().execute(  # once
        "CREATE TABLE IF NOT EXISTS lockfence_fences (name VARBINARY(512) PRIMARY KEY, token BIGINT NOT NULL, uses BIGINT NOT NULL DEFAULT 0) ENGINE = InnoDB"
    )
    deposit(connection, 1, 30)
