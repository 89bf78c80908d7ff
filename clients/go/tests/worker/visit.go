package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"
)

// visit holds a lock or group for a while, and notes in the journal when that begins and ends.
func (w *worker) visit(ctx context.Context, given arguments) error {
	journal, err := os.OpenFile(given.Journal, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer journal.Close()
	var taken held
	if given.Names == nil {
		taken, err = acquire(ctx, given.Name, given, w.locks.Acquire, w.locks.TryAcquire)
	} else {
		taken, err = acquire(ctx, given.Names, given, w.locks.AcquireAll, w.locks.TryAcquireAll)
	}
	if err != nil {
		return err
	}
	_, enterErr := fmt.Fprintln(journal, "enter", given.Label)
	time.Sleep(duration(given.Hold))
	_, leaveErr := fmt.Fprintln(journal, "leave", given.Label)
	return errors.Join(enterErr, leaveErr, taken.Release(ctx))
}
