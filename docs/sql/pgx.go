// A fenced deposit with pgx. See ../sql.md.

package main

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"lockfence.invalid/lockfence"
)

func deposit(ctx context.Context, locks *lockfence.Lockfence, pool *pgxpool.Pool, id, amount int) error {
	lock, err := locks.Acquire(ctx, fmt.Sprintf("lock:account:%d", id))
	if err != nil {
		return err
	}
	defer lock.Release(ctx)

	return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if err := lockfence.FencePgx(ctx, lock, tx); err != nil {
			return err
		}
		var balance int
		if err := tx.QueryRow(ctx, "SELECT balance FROM accounts WHERE id = $1", id).Scan(&balance); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "UPDATE accounts SET balance = $1 WHERE id = $2", balance+amount, id)
		return err
	})
}
