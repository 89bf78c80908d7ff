package lockfence

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// Readers ask in batches once a head has found room. Their requests are non-blocking, which
// the server refuses if anybody is queued there. They keep their local positions until they are granted.

// readerGrowth is the factor from one batch to the next, and so bounds the refused requests for each grant.
const readerGrowth = 4

// mode tells which waiters can hold a lock together. Its zero value is exclusive.
type mode struct {
	shared bool
	limit  int
}

func (o options) mode() mode { return mode{shared: o.shared, limit: o.limit} }

// invitation lets a waiter ask out of turn. The waiter answers whether it was granted.
type invitation chan<- bool

// hasOtherMode reports whether a new request would pass a local waiter of another mode.
func (q *localQueues) hasOtherMode(name string, own mode) bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	queue := q.byName[name]
	return queue != nil && slices.ContainsFunc(queue.waiters, func(w *waiter) bool { return w.mode != own })
}

// followers returns the waiters of the head's mode that are directly behind it.
func (q *localQueues) followers(queue *localQueue, most int) []*waiter {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	head, behind := queue.waiters[0], queue.waiters[1:]
	count := 0
	for count < min(most, len(behind)) && behind[count].mode == head.mode {
		count++
	}
	return slices.Clone(behind[:count])
}

// replaceHead puts a placeholder in the place of a head that was granted, whose context no longer matters.
func (q *localQueues) replaceHead(queue *localQueue) *waiter {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	queue.waiters[0] = &waiter{ctx: context.Background(), mode: queue.waiters[0].mode}
	return queue.waiters[0]
}

// admitFollowers invites batches until a request fails. Meanwhile the placeholder keeps the next head from queueing on the
// server, which would make it refuse them.
func (l *Lockfence) admitFollowers(name string, queue *localQueue, placeholder *waiter) {
	defer l.queues.leave(name, queue, placeholder)
	defer queue.setOpen(time.Time{})
	var hasFailed atomic.Bool
	for granted := 1; !hasFailed.Load(); {
		followers := l.queues.followers(queue, readerGrowth*granted)
		if len(followers) == 0 {
			return
		}
		queue.setOpen(time.Now())
		b := l.server.reserveBatch(placeholder.ctx, len(followers), func(int) string { return name }, (*pool).shareOfReaders)
		b.run(func(i int) {
			if !followers[i].invite() {
				hasFailed.Store(true)
			}
		})
		granted = b.size
	}
}

// invite reports whether the waiter was granted. It has then left the queue.
func (w *waiter) invite() bool {
	isGranted := make(chan bool, 1)
	select {
	case w.invitations <- isGranted:
		return <-isGranted
	case <-w.ctx.Done():
		return false
	}
}
