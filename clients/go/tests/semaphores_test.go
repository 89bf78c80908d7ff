package lockfence_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// behindWriter returns an exclusive holder, and a local head that waits for it on the server.
func behindWriter(t *testing.T, s *server, locks *lockfence.Lockfence, limit lockfence.Option) (writer *lockfence.Lock, head []pending) {
	writer = take(t, s.locks(t), "a")
	head, _ = lineUp(t, locks, 1, limit)
	s.await(t, "a", "waiters", 1)
	return writer, head
}

func TestASemaphoresWaitersAskTogether(t *testing.T) {
	s := startServer(t)
	for _, protocol := range []int{2, 3} {
		locks, r := relayedWith(t, &redis.Options{Addr: s.address, PoolSize: 64, Protocol: protocol}, 32)
		writer, head := behindWriter(t, s, locks, lockfence.Limit(50))
		waiters, _ := lineUp(t, locks, 59, lockfence.Limit(50))
		r.hold("lock.acquire")
		must(t, writer.Release(background))
		r.pass(t, 32, 16) // after two heads, at most half of the pool, and no more than there is room for
		s.await(t, "a", "waiters", 1)
		equal(t, s.count("a", "holders"), 50)
		r.hold()
		releaseEach(t, append(head, waiters...))
	}
}

func TestAFullSemaphoreSendsOnlyWaitsAndReleases(t *testing.T) {
	const limit, count = 4, 20
	s := startServer(t)
	var others atomic.Int64
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		name := command.Name()
		if strings.HasPrefix(name, "lock.") && name != "lock.release" && !slices.Contains(command.Args(), any("WAIT")) {
			others.Add(1)
		}
		return next(ctx, command)
	})
	var holders []*lockfence.Lock
	for range limit {
		holders = append(holders, take(t, locks, "a", lockfence.Limit(limit)))
	}
	others.Store(0)
	waiters, _ := lineUp(t, locks, count, lockfence.Limit(limit))
	for i, waiter := range waiters {
		s.await(t, "a", "waiters", 1)
		must(t, holders[i].Release(background))
		lock, err := waiter()
		must(t, err)
		t.Cleanup(func() { lock.Release(background) })
		holders = append(holders, lock)
	}
	equal(t, others.Load(), 1) // the first request of the first head
	equal(t, s.calls("lock.release"), count)
}

// A hook that counts grants and refusals, or logs tokens, knows only a number and redis.Nil.
func TestAHookSeesASemaphoresPlainReplies(t *testing.T) {
	s := startServer(t)
	var grants, refusals, others atomic.Int64
	settings := redis.Options{Addr: s.address, PoolSize: 3} // too small to block, so refusals come at once
	locks := hookedLocks(t, settings, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if slices.Contains(command.Args(), any("WITHINFO")) {
			reply := command.(interface{ Val() any }).Val()
			if _, isToken := reply.(int64); isToken {
				grants.Add(1)
			} else if reply != nil {
				others.Add(1)
			} else if err == redis.Nil {
				refusals.Add(1)
			}
		}
		return err
	})
	limit := lockfence.Limit(5)
	writer := take(t, s.locks(t), "a")
	waiters, cancels := lineUp(t, locks, 4, limit)
	cancels[0]() // the next head has followers from the start
	eventually(t, "the head is refused", func() bool { return refusals.Load()+others.Load() > 0 })
	must(t, writer.Release(background))
	releaseEach(t, waiters[1:])
	equal(t, others.Load(), 0)
	equal(t, grants.Load() > 0, true)
}

// A hook may pass on a copy of the command, which the library's own hook does not recognise.
func TestASemaphoreWorksIfAHookCopiesItsCommands(t *testing.T) {
	s := startServer(t)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		original, isOwn := command.(interface{ SetVal(any) })
		if !isOwn {
			return next(ctx, command)
		}
		copied := redis.NewCmd(ctx, command.Args()...)
		err := next(ctx, copied)
		original.SetVal(copied.Val())
		return err
	})
	writer, head := behindWriter(t, s, locks, lockfence.Limit(5))
	waiters, _ := lineUp(t, locks, 4, lockfence.Limit(5))
	must(t, writer.Release(background))
	releaseEach(t, append(head, waiters...))
}

// overtaken is a batch of three. Its first request has not been sent, and the other two have been granted.
type overtaken struct {
	waiters []pending // two heads, and then the batch
	cancels []func()  // of the batch
	send    func()
	seen    *recorder
}

// overtake leaves one free slot of five.
func overtake(t *testing.T, s *server, options ...lockfence.Option) overtaken {
	sent := make(chan struct{})
	locks := hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 20}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		words := command.Args()
		if command.Name() == "lock.acquire" && strings.HasPrefix(words[2].(string), "slow/") && !slices.Contains(words, any("KEEP")) {
			<-sent
		}
		return next(ctx, command)
	})
	limit, seen := lockfence.Limit(5), new(recorder)
	writer, head := behindWriter(t, s, locks, limit)
	second, _ := lineUp(t, locks, 1, limit)
	slow, cancelSlow := lineUp(t, locks, 1, limit, lockfence.Holder("slow"))
	fast, cancelFast := lineUp(t, locks, 2, append(options, limit, seen.option())...)
	granted := s.count("a", "grants")
	must(t, writer.Release(background))
	// A short lease that ends before its grant is read is granted again.
	eventually(t, "the other waiters are granted", func() bool { return s.count("a", "grants") >= granted+4 })
	return overtaken{
		waiters: slices.Concat(head, second, slow, fast),
		cancels: slices.Concat(cancelSlow, cancelFast),
		send:    func() { close(sent) },
		seen:    seen,
	}
}

func TestALaterWaiterKeepsItsSlotIfAnEarlierOneLeaves(t *testing.T) {
	s := startServer(t)
	batch := overtake(t, s)
	lastToken := s.count("a", "counter")
	batch.cancels[0]()
	batch.send()
	_, err := batch.waiters[2]()
	failsWith(t, err, lockfence.ErrHeld, context.Canceled)
	for _, waiter := range batch.waiters[3:] {
		lock, err := waiter()
		must(t, err)
		equal(t, lock.Token() <= lastToken, true)
	}
	releaseEach(t, slices.Delete(batch.waiters, 2, 3))
	s.await(t, "a", "holders", 0)
}

func TestAWaiterThatIsCancelledBehindAnEarlierOneLeavesNoLease(t *testing.T) {
	s := startServer(t)
	batch := overtake(t, s)
	batch.cancels[1]()
	_, err := batch.waiters[3]()
	failsWith(t, err, lockfence.ErrHeld, context.Canceled)
	s.await(t, "a", "holders", 3)
	batch.seen.expect(t, "wait [a] cancelled") // the last waiter is still behind the first
	batch.send()
	releaseEach(t, slices.Delete(batch.waiters, 3, 4))
	s.await(t, "a", "holders", 0)
}

func TestALeaseThatExpiredBehindAnEarlierWaiterIsNotReturned(t *testing.T) {
	s := startServer(t)
	batch := overtake(t, s, lockfence.TTL(200*time.Millisecond))
	s.await(t, "a", "holders", 2)
	batch.send()
	earlier, err := batch.waiters[2]()
	must(t, err)
	for _, waiter := range batch.waiters[3:] {
		lock, err := waiter()
		must(t, err)
		equal(t, lock.Token() > earlier.Token(), true)
		lock.Release(background) // a busy machine can lose so short a lease
	}
	releaseEach(t, batch.waiters[:3])
}
