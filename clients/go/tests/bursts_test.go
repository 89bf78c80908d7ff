package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// burstSize leaves the largest burst to the long tests.
func burstSize() int {
	if os.Getenv("LOCKFENCE_LENGTH") == "full" {
		return 100_000
	}
	return 3000
}

// countInFlight returns the largest number of acquires and releases that the client has had under way at once.
func countInFlight(client *redis.Client) *atomic.Int64 {
	var open atomic.Int64
	most := new(atomic.Int64)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if name := command.Name(); name == "lock.acquire" || name == "lock.release" {
			count := open.Add(1)
			defer open.Add(-1)
			for seen := most.Load(); count > seen && !most.CompareAndSwap(seen, count); {
				seen = most.Load()
			}
		}
		return next(ctx, command)
	}))
	return most
}

// These tests are not parallel, because a burst would slow down the others.
func TestABurstForOneLockCostsFewRequests(t *testing.T) {
	for _, options := range [][]lockfence.Option{nil, {lockfence.Shared()}} {
		s := startBare(t, withModule())
		take(t, s.locks(t), "a", anHour)
		client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 8})
		inFlight, queueing := countInFlight(client), countQueueing(client)
		locks := locksOn(t, client)
		other := take(t, locks, "other")

		// After a stall of the machine, waiters rightly report a silent server, so that try does not count.
		eventually(t, "each waiter learns that the lock is held", func() bool {
			ctx, cancel := context.WithCancel(background)
			defer cancel()
			var begun, refused atomic.Int64
			all := crowd(burstSize(), func(int) {
				begun.Add(1)
				if _, err := locks.Acquire(ctx, "a", options...); errors.Is(err, lockfence.ErrHeld) {
					refused.Add(1)
				}
			})
			eventually(t, "all have begun", func() bool { return begun.Load() == int64(burstSize()) })
			sent := queueing.Load()
			eventually(t, "the head is refused again", func() bool { return queueing.Load() > sent+1 })
			cancel()
			all.Wait()
			return refused.Load() == int64(burstSize())
		})
		equal(t, inFlight.Load() < 100, true)
		must(t, other.Renew(background))
		s.await(t, "a", "waiters", 0)
	}
}

func TestABurstForManyLocksLeavesRoomForRenewals(t *testing.T) {
	s, count := startBare(t, withModule()), burstSize()
	rivals := s.admin.Pipeline()
	for i := range count {
		rivals.Do(background, "LOCK.ACQUIRE", i, "rival", 3_600_000)
	}
	_, err := rivals.Exec(background)
	must(t, err)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 8})
	inFlight := countInFlight(client)
	locks := locksOn(t, client)
	other := take(t, locks, "other")

	ctx, cancel := context.WithCancel(background)
	defer cancel()
	all := crowd(count, func(i int) { locks.Acquire(ctx, fmt.Sprint(i)) })
	for asked := 1000; asked <= count; asked += 1000 {
		eventually(t, "the waiters ask", func() bool { return s.calls("lock.acquire") > count+asked })
	}
	must(t, other.Renew(background))
	cancel()
	all.Wait()
	must(t, other.Renew(background))
	if most := inFlight.Load(); most > 200 {
		t.Errorf("%d requests competed with the renewals", most)
	}
}

// The pause after a full queue must not use up a turn, or these first requests would take minutes.
func TestAFullQueueAtTheServerHoldsUpNoOtherWaiter(t *testing.T) {
	const count = 2000
	s := startServer(t, "lockfence.max-waiters 1")
	rivals := s.admin.Pipeline()
	for i := range count {
		rivals.Do(background, "LOCK.ACQUIRE", i, "rival", 3_600_000)
	}
	_, err := rivals.Exec(background)
	must(t, err)
	var names sync.Map
	var asked atomic.Int64
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 4})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if words := command.Args(); slices.Contains(words, "KEEP") {
			if _, isRepeat := names.LoadOrStore(words[1], true); !isRepeat {
				asked.Add(1)
			}
		}
		return next(ctx, command)
	}))
	locks := locksOn(t, client)

	ctx, cancel := context.WithCancel(background)
	all := crowd(count, func(i int) { locks.Acquire(ctx, fmt.Sprint(i)) })
	defer all.Wait()
	defer cancel()
	eventually(t, "each waiter has asked", func() bool { return asked.Load() >= count })
}

// withoutRoom returns locks that admit no further acquire until the relay passes its replies on.
func withoutRoom(t *testing.T, s *server, poolTimeout time.Duration) (*lockfence.Lockfence, *relay) {
	locks, r := relayedWith(t, &redis.Options{Addr: s.address, PoolSize: 1, PoolTimeout: poolTimeout}, 1)
	r.hold("lock.acquire")
	go locks.TryAcquire(background, "earlier", lockfence.MaxHold(time.Millisecond))
	r.await(t, 1)
	return locks, r
}

// When a burst ends, each of its goroutines is ahead of the renewals in Go's scheduler.
func TestAWaiterCostsNoGoroutineBeforeItsTurn(t *testing.T) {
	const count = 200
	locks, r := withoutRoom(t, startBare(t, withModule()), patience)
	before := runtime.NumGoroutine()
	var waiters []pending
	for i := range count {
		ctx := stage(t, time.Hour)
		waiters = append(waiters, later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, fmt.Sprint("a", i)) }))
		<-ctx.isAwaited
	}
	if added := runtime.NumGoroutine() - before; added > count*3/2 {
		t.Errorf("%d waiters have %d goroutines", count, added)
	}
	r.hold()
	releaseEach(t, waiters)
}

func TestAWaitWhoseTurnCameTooLateForAConnectionDidNotRun(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: startServer(t).address, PoolSize: 1, PoolTimeout: patience})
	requests := countQueueing(client)
	locks := locksOn(t, client)
	must(t, take(t, locks, "first use").Release(background))
	only := client.Conn()
	defer only.Close()
	must(t, only.Ping(background).Err())
	requests.Store(0)
	earlier, late := stage(t, time.Hour), stage(t, time.Hour)
	go locks.Acquire(earlier, "earlier")
	eventually(t, "the earlier wait has the only turn", func() bool { return requests.Load() == 1 })
	result := later(func() (*lockfence.Lock, error) { return locks.Acquire(late, "a") })
	<-late.isAwaited
	time.Sleep(300 * time.Millisecond) // longer than a healthy server may take
	earlier.expire()
	eventually(t, "the late wait asks", func() bool { return requests.Load() == 2 })
	late.expire()
	_, err := result()
	failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun, context.DeadlineExceeded)
}

func TestARequestThatFindsNoRoomDidNotRun(t *testing.T) {
	locks, _ := withoutRoom(t, startServer(t), time.Second)
	_, err := locks.TryAcquire(within(t, 10*time.Second), "a")
	failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun)
	mentions(t, err, "PoolSize")
}

// outrun ends before the call that waits for it gets any further, as in a process that is far behind.
type outrun struct{ *staged }

func (o outrun) Done() <-chan struct{} {
	time.Sleep(300 * time.Millisecond)
	o.expire()
	return o.staged.Done()
}

func TestAWaitThatNeverHadItsTurnDoesNotBlameTheServer(t *testing.T) {
	locks := startServer(t).locks(t)
	must(t, take(t, locks, "first use").Release(background))
	_, err := locks.Acquire(outrun{stage(t, time.Hour)}, "a")
	failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun, context.DeadlineExceeded)
}

func TestAWaitWithoutATurnEndsIfTheServerHasNeverAnswered(t *testing.T) {
	var isHanging atomic.Bool
	settings := redis.Options{Addr: startServer(t).address, PoolSize: 1}
	locks := hookedLocks(t, settings, "before New", func(context.Context, redis.Cmder, redis.ProcessHook) error {
		isHanging.Store(true)
		<-t.Context().Done()
		return redis.ErrClosed
	})
	go locks.TryAcquire(background, "earlier")
	eventually(t, "the earlier request has the only turn", isHanging.Load)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	defer time.AfterFunc(patience, cancel).Stop()
	_, err := locks.Acquire(ctx, "a", lockfence.TTL(time.Second))
	must(t, ctx.Err())
	failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun)
}
