package lockfence_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestADetachedLockBelongsToTheNextProcess(t *testing.T) {
	s := startServer(t)
	first := take(t, s.locks(t), "a", anHour, lockfence.HoldAtLeast(3*time.Hour))
	text, err := first.Detach(first.Context())
	must(t, err)
	failsWith(t, first.Err(), lockfence.ErrReleased)
	failsWith(t, first.Write(background, "data", 1, 0), lockfence.ErrReleased)
	must(t, first.Release(background))
	equal(t, s.calls("lock.extend")+s.calls("lock.release"), 1)

	next, err := s.locks(t).Resume(background, text)
	must(t, err)
	equal(t, next.Token(), first.Token())
	equal(t, s.count("a", "ttl-ms") > (time.Hour/2).Milliseconds(), true)
	must(t, next.Write(background, "data", 2, 0))
	must(t, next.Release(background))
	equal(t, s.count("a", "ttl-ms") > (2*time.Hour).Milliseconds(), true)
}

func TestOnlyOneCallDetachesALock(t *testing.T) {
	lock := take(t, startServer(t).locks(t), "a")
	var texts atomic.Int64
	crowd(10, func(int) {
		if _, err := lock.Detach(background); err == nil {
			texts.Add(1)
		}
	}).Wait()
	equal(t, texts.Load(), 1)
}

func TestOnlyOneCallResumesALock(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	text, err := take(t, locks, "a", lockfence.HoldAtLeast(time.Hour)).Detach(background)
	must(t, err)
	winners, failures := make(chan *lockfence.Lock, 10), make(chan error, 10)
	crowd(10, func(int) {
		if lock, err := locks.Resume(background, text, lockfence.Holder("next")); err == nil {
			winners <- lock
		} else {
			failures <- err
		}
	}).Wait()
	equal(t, len(winners), 1)
	for range 9 {
		err := <-failures
		failsWith(t, err, lockfence.ErrLost)
		mentions(t, err, "already resumed")
	}
	info, err := locks.Info(background, "a")
	must(t, err)
	equal(t, info.Holder, "next")

	// The lease stays for its minimum time.
	must(t, (<-winners).Release(background))
	_, err = locks.Resume(background, text)
	failsWith(t, err, lockfence.ErrLost)
}

func TestAResumeInDoubtCanBeRepeatedOnce(t *testing.T) {
	s := startServer(t)
	text, err := take(t, s.locks(t), "a", anHour).Detach(background)
	must(t, err)

	// Two calls give up while their replies are on the way. The one that the server has refused does so first.
	locks, r := relayed(t, s, 20)
	r.hold("lock.extend")
	var giveUps []func()
	for count := range 2 {
		ctx := stage(t, time.Hour)
		result := later(func() (*lockfence.Lock, error) { return locks.Resume(ctx, text) })
		r.await(t, count+1)
		giveUps = append(giveUps, func() {
			ctx.expire()
			_, err := result()
			failsWith(t, err, lockfence.ErrUnavailable)
		})
	}
	giveUps[1]()
	giveUps[0]()

	lock, err := s.locks(t).Resume(background, text)
	must(t, err)
	_, err = s.locks(t).Resume(background, text)
	failsWith(t, err, lockfence.ErrLost)
	must(t, lock.Release(background))
	equal(t, s.count("a", "holders"), 0)
}

func TestResumeNamesTheModuleThatItNeeds(t *testing.T) {
	s := startServer(t)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if i := slices.Index(command.Args(), any("OWNER")); i >= 0 {
			command.Args()[i] = "UNKNOWN"
		}
		return next(ctx, command)
	})
	text, err := take(t, locks, "a").Detach(background)
	must(t, err)
	_, err = locks.Resume(background, text)
	failsWith(t, err, lockfence.ErrModule)
	mentions(t, err, "2.0.0")
}

func TestAFailedDetachOrResumeCanBeRepeated(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	lock := take(t, locks, "a", lockfence.Limit(2))
	s.do(t, "CONFIG", "SET", "min-replicas-to-write", 1)
	_, err := lock.Detach(background)
	failsWith(t, err, lockfence.ErrUnavailable)
	s.do(t, "CONFIG", "SET", "min-replicas-to-write", 0)
	text, err := lock.Detach(background)
	must(t, err)

	s.do(t, "CONFIG", "SET", "min-replicas-to-write", 1)
	_, err = locks.Resume(background, text)
	failsWith(t, err, lockfence.ErrUnavailable)
	s.do(t, "CONFIG", "SET", "min-replicas-to-write", 0)
	next, err := locks.Resume(background, text, lockfence.MaxHold(time.Millisecond))
	must(t, err)
	_, err = next.Fence(background, locks)
	mentions(t, err, "Limit")
	awaitLoss(t, next.Context(), lockfence.HeldTooLong)
	_, err = next.Detach(background)
	failsWith(t, err, lockfence.ErrLost)
}

func TestAStringFromAQuorumIsRefused(t *testing.T) {
	const text = "lockfence1.7ac3a4682e0af09f9492.6162616261626162616261626162616261626162616261626162616261626162" +
		".9007199254740991.100.shared.3.299000.238be84d"
	_, err := startServer(t).locks(t).Resume(background, text)
	failsWith(t, err)
	mentions(t, err, "a quorum of 3 servers")
}

func TestDetachWaitsForARenewalThatCouldCutTheMinimumTime(t *testing.T) {
	s := startServer(t)
	renewInsteadOfChecking(t, s)
	hanging := newHangingRenewal(t, s, passOn)
	lock := take(t, hanging.locks, "a", anHour, lockfence.HoldAtLeast(3*time.Hour))
	eventually(t, "the renewal hangs", hanging.began.Load)
	_, err := lock.Detach(within(t, 500*time.Millisecond))
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	must(t, lock.Err())

	hanging.end()
	text, err := lock.Detach(background)
	must(t, err)
	next, err := s.locks(t).Resume(background, text)
	must(t, err)
	must(t, next.Release(background))
	equal(t, s.count("a", "ttl-ms") > (2*time.Hour).Milliseconds(), true)
}

func TestFencesAndDetachedLocksHaveTheWholeKey(t *testing.T) {
	s := startServer(t)
	withPrefix := func(prefix string) *lockfence.Lockfence {
		add := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			if strings.Contains(command.Name(), ".") {
				command.Args()[1] = fmt.Sprint(prefix, command.Args()[1])
			}
			return next(ctx, command)
		}
		return hookedLocks(t, redis.Options{Addr: s.address}, "before New", add)
	}
	plain, prefixed := s.locks(t), withPrefix("app:")
	lock := take(t, prefixed, "a")
	for _, next := range []*lockfence.Lockfence{plain, prefixed, prefixed} {
		fence, err := lock.Fence(background, plain)
		must(t, err)
		must(t, fence.Write(background, "data", 1, 0))
		equal(t, s.do(t, "DEL", "fence:app:a"), any(int64(1)))

		text, err := lock.Detach(background)
		must(t, err)
		_, err = withPrefix("other:").Resume(background, text)
		failsWith(t, err)
		mentions(t, err, "a hook")
		lock, err = next.Resume(background, text)
		must(t, err)
	}
	equal(t, lock.Name(), "a")
	_, err := lock.Fence(background, prefixed)
	mentions(t, err, "a hook")
	must(t, lock.Release(background))
}

func TestALostResumeLeavesNoStandIn(t *testing.T) {
	s := startServer(t)
	text, err := take(t, s.locks(t), "a", anHour).Detach(background)
	must(t, err)
	s.kill()
	must(t, s.start())
	equal(t, s.count("a", "holders"), 1)

	locks := s.locks(t)
	_, err = locks.Resume(background, text)
	failsWith(t, err, lockfence.ErrLost)
	equal(t, err.Error(), `lockfence: lock "a" is lost: it was already resumed, or it expired or was released or broken, `+
		"or the server restarted or failed over")
	lock, err := locks.TryAcquire(background, "a")
	must(t, err)
	_, err = locks.Resume(background, text)
	failsWith(t, err, lockfence.ErrLost)
	must(t, lock.Release(background))
}

func TestALossInACrashBlamesNoOtherClient(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	renewed, written := take(t, locks, "a"), take(t, locks, "b")
	s.kill()
	must(t, s.start())
	mentions(t, renewed.Renew(background), "it expired or was broken, or the server restarted or failed over")
	err := written.Write(background, "data", 1, 0)
	failsWith(t, err, lockfence.ErrFenced, lockfence.ErrLost)
	equal(t, strings.Contains(err.Error(), "another"), false)
}

// lastsAbout checks that a lease has at most this time left, and more than half of it.
func lastsAbout(t *testing.T, s *server, name string, term time.Duration) {
	t.Helper()
	if left := time.Duration(s.count(name, "ttl-ms")) * time.Millisecond; left > term || left < term/2 {
		t.Fatalf("the lease has %v left, want about %v", left, term)
	}
}

func TestADetachedLeaseCanHaveItsOwnTerm(t *testing.T) {
	s := startServer(t, "lockfence.min-ttl-ms 120000")
	for name, c := range map[string]struct{ term, hold, want time.Duration }{
		"longer":                {term: 10 * time.Hour, want: 10 * time.Hour},
		"shorter":               {term: 5 * time.Minute, want: 5 * time.Minute},
		"below the minimum TTL": {term: time.Millisecond, want: 2 * time.Minute},
		"below HoldAtLeast":     {term: 5 * time.Minute, hold: 20 * time.Minute, want: 20 * time.Minute},
	} {
		t.Log(name)
		lock := take(t, s.locks(t), name, anHour, lockfence.HoldAtLeast(c.hold))
		for _, bad := range []time.Duration{0, -time.Second, 600, 366 * 24 * time.Hour} {
			_, err := lock.DetachFor(background, bad)
			mentions(t, err, "from 1ms to 365 days")
		}
		text, err := lock.DetachFor(background, c.term)
		must(t, err)
		lastsAbout(t, s, name, c.want)
		next, err := s.locks(t).Resume(background, text)
		must(t, err)
		lastsAbout(t, s, name, time.Hour)
		must(t, next.Release(background))
	}
}

func TestARenewalUnderWayDoesNotCutTheTermOfADetachedLease(t *testing.T) {
	s := startServer(t)
	renewInsteadOfChecking(t, s)
	hanging := newHangingRenewal(t, s, passOn)
	lock := take(t, hanging.locks, "a", anHour)
	eventually(t, "the renewal hangs", hanging.began.Load)
	detaching := later(func() (string, error) { return lock.DetachFor(background, 10*time.Hour) })
	eventually(t, "the long renewal is repeated", func() bool { return s.calls("lock.extend") > 1 })
	hanging.end()
	_, err := detaching()
	must(t, err)
	lastsAbout(t, s, "a", 10*time.Hour)
}

func TestARenewalThatComesAndGoesDoesNotCutTheTermOfADetachedLease(t *testing.T) {
	s := startServer(t)
	renewInsteadOfChecking(t, s)
	var answered atomic.Int64
	var isDelayed atomic.Bool
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if command.Name() != "lock.extend" {
			return err
		}
		if count := answered.Add(1); command.Args()[3] != time.Hour.Milliseconds() && !isDelayed.Swap(true) {
			becomes(func() bool { return answered.Load() > count })
		}
		return err
	})
	_, err := take(t, locks, "a").DetachFor(background, 10*time.Hour)
	must(t, err)
	lastsAbout(t, s, "a", 10*time.Hour)
}
