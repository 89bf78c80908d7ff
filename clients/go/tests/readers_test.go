package lockfence_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"lockfence.invalid/lockfence"
)

type pending = func() (*lockfence.Lock, error)

// lineUp returns once each waiter has begun to wait. That gives them local positions in this order, unless they are Shared.
func lineUp(t *testing.T, locks *lockfence.Lockfence, count int, options ...lockfence.Option) (waiters []pending, cancels []func()) {
	for range count {
		ctx := stage(t, time.Hour)
		waiters = append(waiters, later(func() (*lockfence.Lock, error) { return locks.Acquire(cancellable{ctx}, "a", options...) }))
		cancels = append(cancels, ctx.expire)
		<-ctx.isAwaited
	}
	return waiters, cancels
}

func releaseEach(t *testing.T, waiters []pending) {
	t.Helper()
	for _, waiter := range waiters {
		lock, err := waiter()
		must(t, err)
		must(t, lock.Release(background))
	}
}

// handOver releases a writer's lock once the waiter behind it has reached the server's queue.
func handOver(t *testing.T, s *server, writer []pending) {
	t.Helper()
	_, err := writer[0]()
	must(t, err)
	s.await(t, "a", "waiters", 1)
	releaseEach(t, writer)
}

func TestReadersAskTogether(t *testing.T) {
	s := startServer(t)
	locks, r := relayed(t, s, 64)
	holder := take(t, s.locks(t), "a")
	writer, _ := lineUp(t, locks, 1) // readers behind it do not try first
	waiters, _ := lineUp(t, locks, 60, lockfence.Shared())
	r.hold("lock.acquire")
	must(t, holder.Release(background))
	handOver(t, s, writer)
	r.pass(t, 4, 16, 32, 6) // after two heads, and at most half of the pool
	s.await(t, "a", "holders", 60)
	releaseEach(t, waiters)
}

func TestReadersPassNoWriter(t *testing.T) {
	s := startServer(t)
	locks, r := relayed(t, s, 64)
	holder := take(t, s.locks(t), "a")
	first, _ := lineUp(t, locks, 1)
	early, _ := lineUp(t, locks, 6, lockfence.Shared())
	middle, _ := lineUp(t, locks, 3, lockfence.Shared())
	localWriter, _ := lineUp(t, locks, 1)
	r.hold("lock.acquire")
	must(t, holder.Release(background))
	handOver(t, s, first)
	r.await(t, 4)

	// The server has no queue at this moment, and would grant a new reader.
	late, _ := lineUp(t, locks, 3, lockfence.Shared())
	remoteWriter := queueFor(t, s.locks(t), "a")
	s.await(t, "a", "waiters", 1)
	r.pass(t, 4, 3)
	s.await(t, "a", "waiters", 2)
	equal(t, s.count("a", "holders"), 6)
	r.hold()
	releaseEach(t, early)
	must(t, remoteWriter().Release(background))
	s.await(t, "a", "holders", 3)
	s.await(t, "a", "waiters", 1)
	equal(t, s.count("a", "holders"), 3)
	releaseEach(t, middle)
	releaseEach(t, localWriter)
	releaseEach(t, late)
}

func TestAFullSemaphoreCostsFewRequests(t *testing.T) {
	const count = 200
	s := startServer(t)
	locks, _ := relayed(t, s, 400)
	holder := take(t, s.locks(t), "a")
	waiters, _ := lineUp(t, locks, count, lockfence.Limit(20))
	s.do(t, "CONFIG", "RESETSTAT")
	must(t, holder.Release(background))
	s.await(t, "a", "holders", 20)
	crowd(count, func(i int) {
		if lock, err := waiters[i](); err == nil {
			time.Sleep(20 * time.Millisecond)
			lock.Release(background)
		}
	}).Wait()
	releaseEach(t, waiters)
	equal(t, s.calls("lock.acquire") <= 6*count, true)
}

func TestABatchOfReadersLeavesNoLease(t *testing.T) {
	s := startServer(t)
	locks, r := relayed(t, s, 64)
	for _, isCancelled := range []bool{true, false} {
		holder := take(t, s.locks(t), "a")
		writer, _ := lineUp(t, locks, 1)
		waiters, cancels := lineUp(t, locks, 6, lockfence.Shared())
		r.hold("lock.acquire")
		must(t, holder.Release(background))
		handOver(t, s, writer)
		r.await(t, 4)
		if isCancelled {
			cancels[5]()
			_, err := waiters[5]()
			failsWith(t, err, lockfence.ErrHeld, context.Canceled)
			waiters = waiters[:5]
		} else {
			r.lose(errors.New("the reply is lost"))
		}
		r.hold()
		releaseEach(t, waiters)
		s.await(t, "a", "holders", 0)
	}
}
