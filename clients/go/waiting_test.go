package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// No test can pass because such a lease expires.
var anHour = lockfence.TTL(time.Hour)

func TestALongWaitKeepsItsPlace(t *testing.T) {
	long(t)
	s := startServer(t)
	holder := take(t, s.locks(t), "a")
	var waiters []func() *lockfence.Lock
	for place, settings := range []*redis.Options{{}, {PoolSize: 1}, {ReadTimeout: 700 * time.Millisecond}, {ReadTimeout: -1}} {
		settings.Addr = s.address
		waiters = append(waiters, queueFor(t, locksOn(t, redis.NewClient(settings)), "a"))
		s.await(t, "a", "waiters", int64(place+1))
	}
	time.Sleep(21 * time.Second) // go-redis sends a blocked request again after 5 s, and fails it after 20
	for _, waiter := range waiters {
		must(t, holder.Release(background))
		holder = waiter()
	}
}

func TestAWaitLongerThanTheTTLGivesAFreshLease(t *testing.T) {
	s := startServer(t)
	holder := take(t, s.locks(t), "a")
	waiter := queueFor(t, s.locks(t), "a", lockfence.TTL(2*time.Second))
	s.await(t, "a", "waiters", 1)
	time.Sleep(2700 * time.Millisecond)
	must(t, holder.Release(background))
	must(t, waiter().Err())
}

func TestAnEndedContextEndsTheWaitAndLeavesNothing(t *testing.T) {
	s := startServer(t)
	for name, settings := range map[string]*redis.Options{"blocks": {}, "polls": {PoolSize: 1}, "closes": {ContextTimeoutEnabled: true}} {
		settings.Addr = s.address
		locks := locksOn(t, redis.NewClient(settings), anHour)
		holder := take(t, s.locks(t), name)

		ctx, cancel := context.WithCancelCause(background)
		waiter := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, name) })
		s.await(t, name, "waiters", 1)
		_, err := locks.Acquire(within(t, 50*time.Millisecond), name)
		failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)
		shutdown := errors.New("shutdown")
		cancel(shutdown)
		_, err = waiter()
		failsWith(t, err, lockfence.ErrHeld, context.Canceled, shutdown)
		_, err = locks.Acquire(within(t, 300*time.Millisecond), name)
		failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)

		s.await(t, name, "waiters", 0)
		must(t, holder.Release(background))
		equal(t, s.count(name, "holders"), 0)
	}
}

func TestCancellingAtAnyMomentLeavesNoLock(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	for delay := range 300 {
		if lock, err := locks.Acquire(within(t, time.Duration(3*delay)*time.Microsecond), "a"); err == nil {
			must(t, lock.Release(background))
		}
	}
	take(t, s.locks(t), "a")
}

func TestAWaitOnAHungServerEndsWithItsContext(t *testing.T) {
	s := startServer(t)
	// Without a timeout, only the context can end these calls.
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1}), anHour)
	other := take(t, locks, "b")
	s.pause()
	head := later(func() (*lockfence.Lock, error) { return locks.Acquire(within(t, 200*time.Millisecond), "a") })
	_, err := locks.Acquire(within(t, 200*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	_, err = head()
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	_, err = locks.TryAcquire(within(t, 200*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	_, err = locks.Info(within(t, 200*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	failsWith(t, other.Renew(within(t, time.Millisecond)), lockfence.ErrUnavailable, context.DeadlineExceeded)
	failsWith(t, other.Release(within(t, time.Millisecond)), lockfence.ErrUnavailable, context.DeadlineExceeded)
	s.resume()
	take(t, s.locks(t), "a")
	take(t, s.locks(t), "b")
}

func TestWaitersGiveUpTogetherOnAServerThatNeverAnswers(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", freePort())})
	client.AddHook(hook(func(context.Context, redis.Cmder, redis.ProcessHook) error {
		time.Sleep(time.Second)
		return os.ErrDeadlineExceeded
	}))
	locks := locksOn(t, client, lockfence.TTL(30*time.Second))
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		failures := make([]error, 100)
		var all sync.WaitGroup
		for i := range failures {
			all.Go(func() { _, failures[i] = locks.Acquire(background, "a") })
		}
		all.Wait()
		equal(t, time.Since(began).Truncate(10*time.Second), 30*time.Second)
		for _, err := range failures {
			failsWith(t, err, lockfence.ErrUnavailable, os.ErrDeadlineExceeded)
		}
	})
}

func TestProcessesTakeTurns(t *testing.T) {
	s := startServer(t)
	busy := s.locks(t)
	holder := take(t, s.locks(t), "a")
	first := queueFor(t, busy, "a")
	s.await(t, "a", "waiters", 1)
	third := queueFor(t, busy, "a")
	second := queueFor(t, s.locks(t), "a")
	s.await(t, "a", "waiters", 2)
	for _, waiter := range []func() *lockfence.Lock{first, second, third} {
		must(t, holder.Release(background))
		holder = waiter()
	}
}

func TestAWaitOutlastsAFullQueueAndADeletedLock(t *testing.T) {
	s := startServer(t, "lockfence.max-waiters-per-lock 1")
	s.do(t, "LOCK.ACQUIRE", "a", "holder", 3_600_000)
	waiter := queueFor(t, s.locks(t), "a")
	s.await(t, "a", "waiters", 1)
	_, err := s.locks(t).Acquire(within(t, time.Second), "a")
	failsWith(t, err, lockfence.ErrHeld)
	s.do(t, "DEL", "a")
	waiter()
}

func TestAThousandWaitersCostNoHolderItsLock(t *testing.T) {
	long(t)
	const ttl = 5 * time.Second
	// A single connection gets fewer: the renewal waits for the first request of each.
	for _, c := range []struct{ waiters, locks, poolSize int }{{1000, 1, 0}, {1000, 1000, 0}, {50, 50, 1}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			s := startServer(t)
			client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: c.poolSize})
			locks := locksOn(t, client)
			holder := take(t, locks, "mine", lockfence.TTL(ttl))
			for i := range c.locks {
				s.do(t, "LOCK.ACQUIRE", i, "rival", 3_600_000)
			}
			var served atomic.Int64
			var all sync.WaitGroup
			ctx := within(t, 2*patience)
			for i := range c.waiters {
				all.Go(func() {
					if lock, err := locks.Acquire(ctx, fmt.Sprint(i%c.locks)); err == nil && lock.Release(ctx) == nil {
						served.Add(1)
					}
				})
			}
			for i := range c.locks {
				s.await(t, fmt.Sprint(i), "waiters", 1)
			}
			for end := time.Now().Add(ttl); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
				var blocked int
				fmt.Sscan(client.InfoMap(ctx, "clients").Item("Clients", "blocked_clients"), &blocked)
				equal(t, blocked <= client.Options().PoolSize/4, true)
			}
			must(t, holder.Err())
			equal(t, client.PoolStats().Timeouts, 0)
			for i := range c.locks {
				s.do(t, "LOCK.RELEASE", i, "rival")
			}
			all.Wait()
			equal(t, served.Load(), int64(c.waiters))
		})
	}
}
