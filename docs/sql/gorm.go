// A fenced deposit with GORM. See ../sql.md.
//
// `fenceGorm` finds the `*sql.Tx` behind a GORM transaction, with or without `PrepareStmt`.

package main

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"gorm.io/gorm"
	"lockfence.invalid/lockfence"
)

type Account struct {
	ID, Balance int
	Expiry      *time.Time
}

func fenceGorm(ctx context.Context, lock *lockfence.Lock, tx *gorm.DB) error {
	conn := tx.Statement.ConnPool
	if prepared, ok := conn.(*gorm.PreparedStmtTX); ok {
		conn = prepared.Tx
	}
	sqlTx, ok := conn.(*sql.Tx)
	if !ok {
		return fmt.Errorf("the fence needs a transaction, not a %T", conn)
	}
	return lock.FenceSQL(ctx, sqlTx)
}

func deposit(ctx context.Context, locks *lockfence.Lockfence, db *gorm.DB, id, amount int) error {
	var account Account
	if err := db.WithContext(ctx).First(&account, id).Error; err != nil { // loaded before the lock
		return err
	}
	lock, err := locks.Acquire(ctx, fmt.Sprintf("lock:account:%d", account.ID))
	if err != nil {
		return err
	}
	defer lock.Release(ctx)

	return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		if err := fenceGorm(ctx, lock, tx); err != nil {
			return err
		}
		var current Account // a new struct, so that no old value survives
		if err := tx.First(&current, id).Error; err != nil {
			return err
		}
		current.Balance += amount
		return tx.Save(&current).Error
	})
}
