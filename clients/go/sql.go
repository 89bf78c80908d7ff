package lockfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
)

const (
	// IF NOT EXISTS looks only in the role's own schema, and would hide the table that others use behind a second one.
	// The exceptions come if another transaction creates the table at the same time.
	createTable = `DO $$ BEGIN
	IF to_regclass('lockfence_fences') IS NULL THEN
		CREATE TABLE lockfence_fences (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
	END IF;
EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
END $$`

	advanceFence = `INSERT INTO lockfence_fences (name, token) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE lockfence_fences.token <= excluded.token
RETURNING token`
)

// CreateTable creates the PostgreSQL table lockfence_fences, unless it already exists in the search path. Call it once
// before you use [Lock.FenceSQL].
func CreateTable(ctx context.Context, db *sql.DB) error {
	_, err := db.ExecContext(ctx, createTable)
	return creationFailure(err)
}

// CreateTablePgx is like [CreateTable], but takes a pgx pool or connection.
func CreateTablePgx[Tag pgxTag](ctx context.Context, db pgxExecutor[Tag]) error {
	_, err := db.Exec(ctx, createTable)
	return creationFailure(err)
}

func creationFailure(err error) error {
	if err != nil {
		return fmt.Errorf("lockfence: creating the table lockfence_fences: %w", err)
	}
	return nil
}

// FenceSQL protects a PostgreSQL transaction against earlier holders of the lock. Call it before any read, and then
// read and write your data through tx. If a later holder calls FenceSQL, that call blocks until your transaction ends.
// The database needs the table from [CreateTable].
//
// Roll back after any error. The error matches [ErrFenced] if the database has seen a newer token or the lock is lost.
// If ctx comes from [Lock.Context], losing the lock also cancels ctx, so the error may match [ErrLost] and
// [context.Canceled] but not [ErrFenced]. FenceSQL also fails for a lock with [Shared] or [Limit].
func (h *hold) FenceSQL(ctx context.Context, tx *sql.Tx) error {
	return h.advanceFences(ctx, func(name string, token int64) (bool, error) {
		err := tx.QueryRowContext(ctx, advanceFence, name, token).Scan(new(int64))
		if errors.Is(err, sql.ErrNoRows) {
			return false, nil
		}
		return true, err
	})
}

// FencePgx protects a pgx.Tx against earlier holders of the lock. Call it before any read, and roll back after any
// error. See [Lock.FenceSQL] for the errors.
func FencePgx[Tag pgxTag](ctx context.Context, lock Held, tx pgxTx[Tag]) error {
	return lock.asHold().advanceFences(ctx, func(name string, token int64) (bool, error) {
		tag, err := tx.Exec(ctx, advanceFence, name, token)
		return err == nil && tag.RowsAffected() > 0, err
	})
}

// These describe pgx, so that programs without it do not depend on it.
type (
	pgxTag interface{ RowsAffected() int64 }

	pgxExecutor[Tag pgxTag] interface {
		Exec(ctx context.Context, statement string, arguments ...any) (Tag, error)
	}

	// Commit keeps a pool or a connection out: outside a transaction, a fence protects nothing.
	pgxTx[Tag pgxTag] interface {
		pgxExecutor[Tag]
		Commit(context.Context) error
	}
)

func (h *hold) advanceFences(ctx context.Context, advance func(name string, token int64) (isAccepted bool, err error)) error {
	if h.options.shared || h.options.limit > 0 {
		return errors.New("lockfence: a Shared lock or one with a Limit has no fence in SQL: its holders would reject each other")
	}
	// The table learns of a later holder only when that one writes there.
	loss := h.Err()
	if err := h.checkUsable(ctx); err != nil {
		return err
	}
	if loss != nil {
		return fmt.Errorf("%w: %w", ErrFenced, loss)
	}
	for _, r := range h.renewals {
		isAccepted, err := advance(r.name, r.token)
		if errors.Is(err, context.Canceled) && ctx.Err() != nil {
			err = ended(ctx)
		}
		if err != nil {
			return fmt.Errorf("lockfence: advancing the fence of %q in the table lockfence_fences: %w", r.name, err)
		}
		if !isAccepted {
			loss := &LostError{Name: r.name, Reason: Overtaken}
			h.end(loss)
			return fmt.Errorf("%w: token %d is stale: %w", ErrFenced, r.token, loss)
		}
	}
	return nil
}
