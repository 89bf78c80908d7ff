package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// A program may store New in a variable of its released type.
var _ func(redis.UniversalClient, ...lockfence.Option) (*lockfence.Lockfence, error) = lockfence.New

// recorder is an observer that keeps its events.
type recorder struct {
	mutex  sync.Mutex
	events []lockfence.Event
}

func (r *recorder) option() lockfence.Option {
	return lockfence.Observer(func(_ context.Context, event lockfence.Event) {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		r.events = append(r.events, event)
	})
}

// expect compares and returns the events since its last call.
func (r *recorder) expect(t *testing.T, want ...string) []lockfence.Event {
	t.Helper()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	events := r.events
	r.events = nil
	var got []string
	for _, event := range events {
		got = append(got, fmt.Sprintf("%s %v %s", event.Phase, event.Names, event.Outcome))
		hasCause := event.Outcome == "failed" || event.Outcome == "lost" || event.Outcome == "cancelled"
		equal(t, event.Err != nil, hasCause)
	}
	equal(t, strings.Join(got, ", "), strings.Join(want, ", "))
	return events
}

func TestTheObserverSeesEachWaitOnce(t *testing.T) {
	s, seen := startServer(t), new(recorder)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 3}) // too small to block, so refusals come at once
	requests := countQueueing(client)
	locks := locksOn(t, client, seen.option())
	holder := take(t, locks, "a")
	seen.expect(t, "wait [a] granted")

	locks.TryAcquire(background, "a")
	locks.TryAcquireAll(background, []string{"a", "0", "a"})
	seen.expect(t, "wait [a] held", "wait [0 a] held")

	ctx := stage(t, time.Hour)
	requests.Store(0)
	timingOut := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "a") })
	eventually(t, "the head has read a refusal", func() bool { return requests.Load() > 1 })
	followers, cancels := lineUp(t, locks, 1)
	queued := time.Now()
	s.await(t, "a", "waiters", 1)
	inLocalQueue := time.Since(queued)
	cancels[0]()
	_, err := followers[0]()
	cancelled := seen.expect(t, "wait [a] cancelled")[0]
	equal(t, cancelled.Err, err)
	equal(t, cancelled.Duration >= inLocalQueue, true)
	ctx.expire()
	timingOut()
	seen.expect(t, "wait [a] held")

	locks.Acquire(background, "")
	locks.Acquire(background, "b", lockfence.TTL(0))
	locks.Resume(background, "damaged")
	must(t, holder.Release(background))
	seen.expect(t, "hold [a] released")

	_, err = lockfence.New(s.admin, lockfence.Observer(nil))
	mentions(t, err, "Observer")
}

func TestTheObserverSeesEachHoldOnce(t *testing.T) {
	s, seen := startServer(t), new(recorder)
	locks := s.locks(t, seen.option())
	group, err := locks.AcquireAll(background, []string{"b", "a"})
	must(t, err)
	seen.expect(t, "wait [a b] granted")[0].Names[0] = "changed"
	crowd(4, func(int) { group.Release(background) }).Wait()
	seen.expect(t, "hold [a b] released")

	lock := take(t, locks, "a")
	_, err = lock.Detach(within(t, 0))
	failsWith(t, err, context.DeadlineExceeded)
	text, err := lock.Detach(background)
	must(t, err)
	lock.Detach(background)
	must(t, lock.Release(background))
	seen.expect(t, "wait [a] granted", "hold [a] detached")

	lock, err = locks.Resume(background, text)
	must(t, err)
	s.do(t, "LOCK.BREAK", "a")
	lock.Detach(background)
	seen.expect(t, "wait [a] granted", "hold [a] lost")
	lock.Release(background)
	_, err = locks.Resume(background, text)
	equal(t, seen.expect(t, "wait [a] failed")[0].Err, err)

	lock = take(t, locks, "a", lockfence.MaxHold(time.Millisecond))
	s.await(t, "a", "holders", 0)
	seen.expect(t, "wait [a] granted")
	err = lock.Release(background)
	equal(t, seen.expect(t, "hold [a] lost")[0].Err, err)
}

func TestAnEventShowsNoOwner(t *testing.T) {
	s, seen := startServer(t), new(recorder)
	locks := s.locks(t, seen.option(), lockfence.Holder("secret"))
	lock := take(t, locks, "a")
	text, err := take(t, locks, "b").Detach(background)
	must(t, err)
	seen.expect(t, "wait [a] granted", "wait [b] granted", "hold [b] detached")
	s.kill()
	s.config = nil
	must(t, s.start())

	locks.Acquire(background, "c")
	locks.Resume(background, text)
	lock.Release(background)
	for _, event := range seen.expect(t, "wait [c] failed", "wait [b] failed", "hold [a] failed") {
		failsWith(t, event.Err, lockfence.ErrModule)
		equal(t, strings.Contains(fmt.Sprintf("%+v", event), "secret"), false)
	}
}

func TestAnObserverGetsTheCallersContextAndMayLock(t *testing.T) {
	s := startServer(t)
	type key struct{}
	var locks *lockfence.Lockfence
	var callers []any
	locks = s.locks(t, lockfence.Limit(2), lockfence.Observer(func(ctx context.Context, event lockfence.Event) {
		if caller := ctx.Value(key{}); caller != nil {
			callers = append(callers, caller)
			must(t, take(t, locks, event.Names[0]).Release(background))
		}
	}))
	lock, err := locks.Acquire(context.WithValue(background, key{}, "acquire"), "a")
	must(t, err)
	must(t, lock.Release(context.WithValue(background, key{}, "release")))
	equal(t, fmt.Sprint(callers), "[acquire release]")
}

func TestAnObserverThatPanicsChangesNoResult(t *testing.T) {
	var warnings []string
	logged := make(chan string, 100)
	logTo(t, writerFunc(func(line []byte) { logged <- string(line) }))
	s := startBare(t, withModule())
	locks := s.locks(t, lockfence.Observer(func(context.Context, lockfence.Event) { panic(errors.New("out of order")) }))
	lock := take(t, locks, "a")
	_, err := locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
	must(t, lock.Release(background))
	eventually(t, "the panic is logged", func() bool { return len(logged) > 0 })
	for len(logged) > 0 {
		warnings = append(warnings, <-logged)
	}
	isOneLineWith(t, warnings, "observer", "out of order")
}

func TestAnObserverThatEndsItsGoroutineLeavesNoLease(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, lockfence.Observer(func(context.Context, lockfence.Event) { runtime.Goexit() }))
	crowd(1, func(int) { locks.Acquire(background, "a", anHour) }).Wait()
	equal(t, s.count("a", "grants"), 1)
	s.await(t, "a", "holders", 0)
}
