package lockfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	head    semaphore
	waiters int // guarded by localQueues.mutex
}

func (q *localQueues) join(name string) *localQueue {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	queue := q.byName[name]
	if queue == nil {
		if q.byName == nil {
			q.byName = map[string]*localQueue{}
		}
		queue = &localQueue{head: make(semaphore, 1)}
		q.byName[name] = queue
	}
	queue.waiters++
	return queue
}

func (q *localQueues) leave(name string, queue *localQueue) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if queue.waiters--; queue.waiters == 0 {
		delete(q.byName, name)
	}
}

// lastAnswer is the outcome of the latest request for a lock. It tells a waiter that gives up whether the lock was held or
// the server unavailable.
type lastAnswer struct {
	mutex   sync.Mutex
	at      time.Time
	failure error
}

func (a *lastAnswer) record(err error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.at, a.failure = time.Now(), nil
	if errors.Is(err, ErrUnavailable) {
		a.failure = err
	}
}

// lastFailure returns nil unless the latest request found the server unavailable.
func (a *lastAnswer) lastFailure() error {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.failure
}

// isFresh reports whether the server has answered lately.
func (a *lastAnswer) isFresh() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.failure == nil && time.Since(a.at) < keep
}

// explain returns the error of a wait whose context has ended.
func (a *lastAnswer) explain(ctx context.Context, name string) error {
	why := held(name)
	if !a.isFresh() {
		why = cmp.Or(a.lastFailure(), errNoAnswer)
	}
	return fmt.Errorf("%w: %w", why, ended(ctx))
}
