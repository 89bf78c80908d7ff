package lockfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// localQueues has a queue for each lock that goroutines of this process wait for.
type localQueues struct {
	mutex  sync.Mutex
	byName map[string]*localQueue
}

// localQueue serves its waiters in order. Only its head is in the server's queue, so processes take turns, and a lock costs
// one connection however many goroutines wait for it.
type localQueue struct {
	lastAnswer

	// These are guarded by localQueues.mutex.
	waiters        []*waiter // the first is the head
	turnBegan      time.Time // of the head
	missedLastTurn bool      // whether the previous head gave up
}

type waiter struct {
	ctx         context.Context
	mode        mode
	joined      time.Time
	turn        chan struct{}    // closed when the waiter becomes the head; nil if it joined as the head
	invitations chan *invitation // nil unless it may ask out of turn
}

func (q *localQueues) join(ctx context.Context, name string, wanted mode) (*localQueue, *waiter) {
	w := &waiter{ctx: ctx, mode: wanted, joined: time.Now()}
	q.mutex.Lock()
	defer q.mutex.Unlock()
	queue := q.byName[name]
	if queue == nil {
		queue = &localQueue{turnBegan: w.joined}
		q.byName[name] = queue
	} else {
		w.turn = make(chan struct{})
		if wanted.asksTogether() {
			w.invitations = make(chan *invitation)
		}
	}
	queue.waiters = append(queue.waiters, w)
	return queue, w
}

func (q *localQueues) hasWaiters(name string) bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return q.byName[name] != nil
}

func (q *localQueues) leave(name string, queue *localQueue, w *waiter) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	place := slices.Index(queue.waiters, w)
	queue.waiters = slices.Delete(queue.waiters, place, place+1)
	switch {
	case len(queue.waiters) == 0:
		delete(q.byName, name)
	case place == 0:
		queue.advance(queue.successorOf(w))
		queue.missedLastTurn = w.ctx.Err() != nil
	}
}

// successorOf returns the place of the next head. A new head starts at the back of the server's queue, so in a backlog the
// oldest waiter would always give up before its turn.
func (q *localQueue) successorOf(head *waiter) int {
	switch err := head.ctx.Err(); {
	case errors.Is(err, context.DeadlineExceeded):
		return q.firstWith(time.Since(head.joined))
	case err != nil && q.missedLastTurn && time.Since(q.turnBegan) < q.turnBegan.Sub(head.joined):
		// No context tells when it will be cancelled. But a second miss in a row, after a wait mostly in line, shows a backlog.
		return q.mostPatient()
	}
	return 0
}

// advance makes the waiter at this place the head.
func (q *localQueue) advance(place int) {
	head := q.waiters[place]
	copy(q.waiters[1:], q.waiters[:place])
	q.waiters[0], q.turnBegan = head, time.Now()
	close(head.turn)
}

// firstWith returns the place of the first waiter that has so much time left, or else of the one with the most.
func (q *localQueue) firstWith(needed time.Duration) int {
	enough := time.Now().Add(needed)
	for place, w := range q.waiters {
		if deadline, hasDeadline := w.ctx.Deadline(); !hasDeadline || deadline.After(enough) {
			return place
		}
	}
	return q.mostPatient()
}

// mostPatient returns the place of the waiter with the latest deadline, or with none. Of equals, it takes the newest.
func (q *localQueue) mostPatient() int {
	var best int
	var latest time.Time
	for place, w := range slices.Backward(q.waiters) {
		deadline, hasDeadline := w.ctx.Deadline()
		if !hasDeadline {
			return place
		}
		if deadline.After(latest) {
			best, latest = place, deadline
		}
	}
	return best
}

// await waits until the waiter is the head or is invited. It returns neither if the waiter's context ends first.
func (w *waiter) await() (isHead bool, invited *invitation) {
	if w.turn == nil {
		return true, nil
	}
	select {
	case <-w.turn:
		return true, nil
	case invited = <-w.invitations:
		return false, invited
	case <-w.ctx.Done():
		return false, nil
	}
}

// lastAnswer is the outcome of the latest request for a lock. It tells a waiter that gives up whether the lock was held or
// the server unavailable.
type lastAnswer struct {
	mutex     sync.Mutex
	at        time.Time
	failure   error
	openSince time.Time // when the head sent its open request; zero if it has none
}

func (a *lastAnswer) setOpen(since time.Time) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.openSince = since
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
	}
}

// recordContact takes the outcome of another command. That clears no failure: a server that refuses locks, for example at
// maxmemory, still answers LOCK.INFO and LOCK.RELEASE.
func (a *lastAnswer) recordContact(err error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if errors.Is(err, ErrUnavailable) {
		a.failure = err
	} else {
		a.at = time.Now()
	}
}

// lastFailure returns nil unless the latest request has failed.
func (a *lastAnswer) lastFailure() error {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.failure
}

// isFailing needs the mutex.
func (a *lastAnswer) isFailing() bool {
	return a.failure != nil || !a.openSince.IsZero() && time.Since(a.openSince) >= overdue
}

// isFresh reports whether the server has answered lately, and has not failed since.
func (a *lastAnswer) isFresh() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return !a.isFailing() && time.Since(a.at) < keep
}

// isUnknown reports whether the server has neither answered lately nor failed.
func (a *lastAnswer) isUnknown() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return !a.isFailing() && time.Since(a.at) >= keep
}

// explain returns the error of a wait whose context has ended.
func (a *lastAnswer) explain(ctx context.Context, name string) error {
	why := held(name)
	if !a.isFresh() {
		why = cmp.Or(a.lastFailure(), errNoAnswer)
	}
	return fmt.Errorf("%w: %w", why, ended(ctx))
}
