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

// CreateTable creates the table of fences in PostgreSQL, unless the role sees one already.
func CreateTable(ctx context.Context, db *sql.DB) error {
	if _, err := db.ExecContext(ctx, createTable); err != nil {
		return fmt.Errorf("lockfence: creating the table lockfence_fences: %w", err)
	}
	return nil
}

// FenceSQL protects a transaction in PostgreSQL. Call it first in the transaction, before any read. It returns [ErrFenced] if
// a later holder has been there: roll back then. Otherwise later holders wait until the transaction ends.
func (h *hold) FenceSQL(ctx context.Context, tx *sql.Tx) error {
	if h.options.shared || h.options.limit > 0 {
		return errors.New("lockfence: a Shared lock or one with a Limit has no fence in SQL: its holders would reject each other")
	}
	if err := h.checkUsable(ctx); err != nil {
		return err
	}
	for _, r := range h.renewals {
		err := tx.QueryRowContext(ctx, advanceFence, r.name, r.token).Scan(new(int64))
		if errors.Is(err, sql.ErrNoRows) {
			h.end(&LostError{Name: r.name, Reason: Overtaken})
			return fmt.Errorf("%w: token %d is stale: lock %q has had a later holder", ErrFenced, r.token, r.name)
		}
		if err != nil {
			return fmt.Errorf("lockfence: advancing the fence of %q in the table lockfence_fences: %w", r.name, err)
		}
	}
	return nil
}
