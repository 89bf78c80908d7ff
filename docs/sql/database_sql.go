// A fenced deposit with database/sql. See ../sql.md.

package main

import (
	"context"
	"database/sql"
	"fmt"

	"lockfence.invalid/lockfence"
)

func deposit(ctx context.Context, locks *lockfence.Lockfence, db *sql.DB, id, amount int) error {
	lock, err := locks.Acquire(ctx, fmt.Sprintf("lock:account:%d", id))
	if err != nil {
		return err
	}
	defer lock.Release(ctx)

	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	if err := lock.FenceSQL(ctx, tx); err != nil {
		return err
	}
	var balance int
	if err := tx.QueryRowContext(ctx, "SELECT balance FROM accounts WHERE id = $1", id).Scan(&balance); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = $1 WHERE id = $2", balance+amount, id); err != nil {
		return err
	}
	return tx.Commit()
}
