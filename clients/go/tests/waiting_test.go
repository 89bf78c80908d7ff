package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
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
		client := redis.NewClient(settings)
		requests := countQueueing(client)
		hasReadRefusal := func() bool { return requests.Load() > 1 }
		locks := locksOn(t, client, anHour)
		holder := take(t, s.locks(t), name)

		ctx, cancel := context.WithCancelCause(background)
		waiter := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, name) })
		s.await(t, name, "waiters", 1)
		err := timeOutWhen(t, locks, name, hasReadRefusal)
		failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)
		shutdown := errors.New("shutdown")
		cancel(shutdown)
		_, err = waiter()
		failsWith(t, err, lockfence.ErrHeld, context.Canceled, shutdown)
		s.await(t, name, "waiters", 0)
		requests.Store(0)
		err = timeOutWhen(t, locks, name, hasReadRefusal)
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
	err := timeOutWhen(t, s.locks(t), "a", func() bool { return s.refusals("QUEUEFULL") > 1 })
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
			ctx := within(t, 2*patience)
			all := crowd(c.waiters, func(i int) {
				if lock, err := locks.Acquire(ctx, fmt.Sprint(i%c.locks)); err == nil && lock.Release(ctx) == nil {
					served.Add(1)
				}
			})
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

// The oldest waiter of a backlog has too little time left to pass through the server's queue.
func TestAfterATimeoutAWaiterWithEnoughTimeGoesNext(t *testing.T) {
	s := startServer(t)
	holder := take(t, s.locks(t), "a")
	busy, requests := s.countedLocks(t, anHour)
	// These deadlines pass when the test says so.
	join := func(name string, deadline time.Duration) (*staged, func() (*lockfence.Lock, error)) {
		ctx := stage(t, deadline)
		result := later(func() (*lockfence.Lock, error) { return busy.Acquire(ctx, "a", lockfence.Holder(name)) })
		<-ctx.isAwaited
		return ctx, result
	}
	head, headResult := join("head", time.Hour)
	eventually(t, "the head has read a refusal", func() bool { return requests.Load() > 1 })
	_, hurried := join("hurried", 0)
	_, patient := join("patient", time.Hour)
	_, last := join("last", 2*time.Hour)
	head.expire()
	_, err := headResult()
	failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)
	must(t, holder.Release(background))
	for _, waiter := range []func() (*lockfence.Lock, error){patient, hurried, last} {
		lock, err := waiter()
		must(t, err)
		must(t, lock.Release(background))
	}
}

func TestOneCancelledWaiterDoesNotReorderTheOthers(t *testing.T) {
	s := startServer(t)
	holder := take(t, s.locks(t), "a")
	busy := s.locks(t, anHour)
	first := queueFor(t, busy, "a")
	s.await(t, "a", "waiters", 1)
	turns := make(chan int, 4)
	join := func(number int) (context.CancelFunc, func() (*lockfence.Lock, error)) {
		ctx := stage(t, time.Hour)
		result := later(func() (*lockfence.Lock, error) {
			lock, err := busy.Acquire(cancellable{ctx}, "a")
			if err != nil {
				return nil, err
			}
			turns <- number
			return lock, lock.Release(background)
		})
		<-ctx.isAwaited
		return ctx.expire, result
	}
	cancel, cancelled := join(0)
	var others []func() (*lockfence.Lock, error)
	for number := range 3 {
		_, result := join(number + 1)
		others = append(others, result)
	}
	time.Sleep(500 * time.Millisecond) // the cancelled waiter spends most of its wait in line
	must(t, holder.Release(background))
	holder = first()
	s.await(t, "a", "waiters", 1)
	cancel()
	_, err := cancelled()
	equal(t, errors.Is(err, context.Canceled), true)
	must(t, holder.Release(background))
	for _, result := range others {
		_, err := result()
		must(t, err)
	}
	equal(t, [3]int{<-turns, <-turns, <-turns}, [3]int{1, 2, 3})
}

// cancellable ends as if its caller had cancelled it.
type cancellable struct{ *staged }

func (c cancellable) Err() error { return c.Context.Err() }

// staged is a context that names a deadline, and tells when a call begins to wait for it.
type staged struct {
	context.Context
	expire    context.CancelFunc
	deadline  time.Time
	isAwaited chan struct{}
	once      sync.Once
}

func stage(t *testing.T, deadline time.Duration) *staged {
	ctx, expire := context.WithCancel(within(t, patience))
	return &staged{Context: ctx, expire: expire, deadline: time.Now().Add(deadline), isAwaited: make(chan struct{})}
}

func (s *staged) Deadline() (time.Time, bool) { return s.deadline, true }

func (s *staged) Done() <-chan struct{} {
	s.once.Do(func() { close(s.isAwaited) })
	return s.Context.Done()
}

func (s *staged) Err() error {
	if s.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

func TestAWaitThatTimesOutCostsNoConnection(t *testing.T) {
	s := startServer(t)
	take(t, s.locks(t), "a")
	client := redis.NewClient(&redis.Options{Addr: s.address, ContextTimeoutEnabled: true})
	var longest atomic.Int64
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		longest.Store(max(longest.Load(), numberAfter("WAIT", command.Args())))
		return next(ctx, command)
	}))
	locks := locksOn(t, client)
	must(t, take(t, locks, "first use").Release(background))
	longest.Store(0)
	// Only a wait that has read a refusal in time blocks.
	waits := 0
	eventually(t, "a wait blocks", func() bool {
		_, err := locks.Acquire(within(t, 100*time.Millisecond), "a")
		equal(t, errors.Is(err, context.DeadlineExceeded), true)
		waits++
		return waits >= 5 && longest.Load() > 0
	})
	equal(t, longest.Load() <= 100, true)
	eventually(t, "all connections are kept", func() bool { stats := client.PoolStats(); return stats.IdleConns == stats.Misses })
}

func TestDeadlinesHoldForACrowdInAStall(t *testing.T) {
	s := startServer(t)
	// Without a timeout, only their contexts can end these calls.
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1, PoolSize: 2}), anHour)
	must(t, take(t, locks, "first use").Release(background))
	s.pause()
	failures := make([]error, 200)
	crowd(len(failures), func(i int) {
		_, failures[i] = locks.Acquire(within(t, 100*time.Millisecond), fmt.Sprint(i%50))
	}).Wait()
	s.resume()
	for _, err := range failures {
		equal(t, errors.Is(err, context.DeadlineExceeded), true)
	}
	rival := s.locks(t)
	for i := range 50 {
		take(t, rival, fmt.Sprint(i))
	}
}
