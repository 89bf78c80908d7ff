package lockfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// lastAnswer is the outcome of the latest request for a lock. It tells a waiter that gives up whether the lock was held or
// the server unavailable.
type lastAnswer struct {
	mutex     sync.Mutex
	at        time.Time // when the server last refused the lock, or granted it to a caller who got it
	failure   error
	openSince time.Time     // when the head sent its open request; zero if it has none
	pool      *pool         // in which the head waits for its turn to ask again; nil until it has been refused
	next      chan struct{} // closed by the next outcome; nil unless a waiter wants that

	refusesWaited atomic.Bool // whether the server accepts WAITED only from readers
}

func (a *lastAnswer) setOpen(since time.Time) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.openSince = since
}

func (a *lastAnswer) setPool(p *pool) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.pool = p
}

// record takes the outcome of an acquire. A permanent error, such as a wrong password, does not show that the lock is held.
func (a *lastAnswer) record(err error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	switch code, _ := errorReply(err); {
	case err == nil, errors.Is(err, ErrHeld):
		a.at, a.failure = time.Now(), nil
	case errors.Is(err, ErrUnavailable), errors.Is(err, ErrModule), code != "ERR": // ERR may be about one caller's options
		a.failure = err
	default:
		return
	}
	if a.next != nil {
		close(a.next)
		a.next = nil
	}
}

// await waits for the next outcome, unless the latest one still tells enough.
func (a *lastAnswer) await(limit time.Duration) {
	a.mutex.Lock()
	if a.failure != nil || a.isFresh() {
		a.mutex.Unlock()
		return
	}
	if a.next == nil {
		a.next = make(chan struct{})
	}
	next := a.next
	a.mutex.Unlock()
	awaitReply(next, limit)
}

// lastFailure returns nil unless the latest request has failed.
func (a *lastAnswer) lastFailure() error {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.failure
}

// isFresh reports whether the server has answered lately. It needs the mutex.
func (a *lastAnswer) isFresh() bool {
	if !a.openSince.IsZero() && time.Since(a.openSince) >= overdue {
		return false
	}
	// With very many locks, a head's turn to ask again comes rarely. The answers to the other heads then count.
	return time.Since(a.at) < keep || a.pool != nil && a.pool.hasRefusedSince(time.Now().Add(-keep))
}

func (a *lastAnswer) showsHeld() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.failure == nil && a.isFresh()
}

// explain returns the error of a wait whose context has ended.
func (a *lastAnswer) explain(ctx context.Context, name string) error {
	why := held(name)
	if !a.showsHeld() {
		why = cmp.Or(a.lastFailure(), errNoAnswer)
	}
	return fmt.Errorf("%w: %w", why, ended(ctx))
}
