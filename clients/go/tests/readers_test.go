package lockfence_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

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
	r.pass(t, 4, 16, 32, 7) // after the head, and at most half of the pool
	s.await(t, "a", "holders", 60)
	releaseEach(t, waiters)
}

func TestReadersPassNoLocalWriter(t *testing.T) {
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
	r.pass(t, 4, 4)
	s.await(t, "a", "waiters", 1)
	equal(t, s.count("a", "holders"), 9)
	r.hold()
	releaseEach(t, slices.Concat(early, middle, localWriter, late))
}

// betweenWriters lines up readers behind a holder and a local writer, and a remote writer between the early and the late ones.
func betweenWriters(t *testing.T, s *server, locks *lockfence.Lockfence) (early, late []pending, remoteWriter func() *lockfence.Lock) {
	holder := take(t, s.locks(t), "a")
	first, _ := lineUp(t, locks, 1)
	early, _ = lineUp(t, locks, 8, lockfence.Shared())
	must(t, holder.Release(background))
	_, err := first[0]()
	must(t, err)
	s.await(t, "a", "waiters", 1)
	time.Sleep(time.Second) // a reader's time in transit counts against it
	remoteWriter = queueFor(t, s.locks(t), "a")
	s.await(t, "a", "waiters", 2)
	late, _ = lineUp(t, locks, 3, lockfence.Shared())
	releaseEach(t, first)
	return early, late, remoteWriter
}

// onWaited makes a call before each request with WAITED.
func onWaited(call func()) hook {
	return func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if slices.Contains(command.Args(), any("WAITED")) {
			call()
		}
		return next(ctx, command)
	}
}

func TestAReaderWithNobodyAheadSendsNoWaited(t *testing.T) {
	s := startServer(t)
	sent := make(chan string, 1000)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" {
			sent <- fmt.Sprint(command.Args()[3:])
		}
		return next(ctx, command)
	})
	must(t, take(t, locks, "a", lockfence.Shared()).Release(background))
	writer, head := behindWriter(t, s, locks, lockfence.Shared())
	must(t, writer.Release(background))
	releaseEach(t, head)
	equal(t, [3]string{<-sent, <-sent, <-sent}, [3]string{"[3600000 SHARED]", "[3600000 SHARED]", "[3600000 KEEP 4000 WAIT 1000 SHARED]"})
}

func TestReadersThatReleaseAtOncePassALaterWriter(t *testing.T) {
	s := startServer(t)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", onWaited(func() { time.Sleep(10 * time.Millisecond) }))
	// The first reader's release waits only briefly, so a try with a stall of the machine does not count.
	eventually(t, "all earlier readers go before the writer", func() bool {
		early, late, remoteWriter := betweenWriters(t, s, locks)
		var served atomic.Int64
		readers := crowd(len(early), func(i int) {
			if lock, err := early[i](); err == nil {
				served.Add(1)
				lock.Release(background)
			}
		})
		writer := remoteWriter()
		before := served.Load()
		must(t, writer.Release(background))
		readers.Wait()
		releaseEach(t, late)
		return before == int64(len(early))
	})
}
