package lockfence_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestALeaseIsRenewed(t *testing.T) {
	s := startServer(t)
	lock := take(t, s.locks(t), "a", lockfence.TTL(4*time.Second))
	eventually(t, "the lock outlives its TTL", func() bool { return s.count("a", "held-ms") > 4200 })
	must(t, lock.Release(background))
}

func TestALossIsNoticedBetweenRenewals(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	broken, deleted, overwritten := take(t, locks, "a"), take(t, locks, "b"), take(t, locks, "c")
	eventually(t, "the holders check", func() bool { return s.calls("fence.check") >= 3 })
	equal(t, s.calls("lock.extend"), 0)
	s.do(t, "LOCK.BREAK", "a")
	s.do(t, "DEL", "b")
	s.do(t, "SET", "c", "text")
	for _, lock := range []*lockfence.Lock{broken, deleted, overwritten} {
		awaitLoss(t, lock.Context(), lockfence.Broken)
		failsWith(t, lock.Renew(background), lockfence.ErrLost)
		failsWith(t, lock.Release(background), lockfence.ErrLost)
	}
}

func TestThousandsOfLocksAreCheckedLessOften(t *testing.T) {
	const count = 3000
	s := startServer(t)
	locks := s.locks(t, anHour)
	var last *lockfence.Lock
	for i := range count {
		last = take(t, locks, strconv.Itoa(i))
	}
	// Each lock may have had one check under way. Beyond those, some lock must be checked twice.
	began, earlier := time.Now(), s.calls("fence.check")
	eventually(t, "the holders check", func() bool { return s.calls("fence.check") > earlier+2*count })
	if took := time.Since(began); took < 2500*time.Millisecond {
		t.Errorf("%d checks took only %v", 2*count, took)
	}
	s.do(t, "LOCK.BREAK", last.Name())
	awaitLoss(t, last.Context(), lockfence.Broken)
}

func TestReleaseReportsALossThatNothingElseNoticed(t *testing.T) {
	s := startServer(t)
	lock := take(t, s.locks(t), "a")
	s.do(t, "LOCK.BREAK", "a")
	failsWith(t, lock.Release(background), lockfence.ErrLost)
}

func TestAHolderNeedsOnlyTheLockCommands(t *testing.T) {
	s := startServer(t, "user worker on >secret ~* +lock.acquire +lock.extend +lock.release")
	lock := take(t, locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Username: "worker", Password: "secret"})), "a")
	eventually(t, "a renewal replaces the check", func() bool { return s.calls("lock.extend") > 0 })
	must(t, lock.Release(background))
}

func TestTheDeadlineHoldsWhileARenewalHangs(t *testing.T) {
	s := startServer(t)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1}))
	lock := take(t, locks, "a", lockfence.TTL(time.Second))
	s.pause()
	defer s.resume() // go-redis 9.19 waits for a read in Close
	awaitLoss(t, lock.Context(), lockfence.Expired)
	failsWith(t, lock.Release(background), lockfence.ErrLost)
}

func TestMaxHoldGivesTheLockUp(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	lock := take(t, locks, "a", lockfence.MaxHold(100*time.Millisecond))
	take(t, locks, "a")
	awaitLoss(t, lock.Context(), lockfence.HeldTooLong)
	failsWith(t, lock.Release(background), lockfence.ErrLost)
}

func TestHoldersWaitersAndReleasesOutlastARestart(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	kept, released := take(t, locks, "kept"), take(t, locks, "released")
	waiter := queueFor(t, s.locks(t), "released")
	s.await(t, "released", "waiters", 1)
	s.do(t, "SAVE")
	s.kill()
	failsWith(t, released.Release(background), lockfence.ErrUnavailable)
	failsWith(t, kept.Renew(background), lockfence.ErrUnavailable)
	_, err := locks.TryAcquire(background, "other")
	failsWith(t, err, lockfence.ErrUnavailable)
	must(t, s.start())
	equal(t, waiter().Token() > released.Token(), true)
	eventually(t, "the holder renews", func() bool { return kept.Renew(background) == nil })
}

func TestAFailedReleaseEndsTheRenewals(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, lockfence.TTL(2*time.Second))
	group, err := locks.AcquireAll(background, []string{"a", "b"})
	must(t, err)
	s.do(t, "ACL", "SETUSER", "default", "-lock.release")
	// The usual guard is local, so the server's state cannot make it skip the release.
	must(t, group.Err())
	mentions(t, group.Release(background), "NOPERM")
	s.await(t, "a", "holders", 0)
	s.await(t, "b", "holders", 0)
}

// Each lease here would last three hours on the server, so the release must neither end it nor leave it alone.
func TestHoldAtLeastAppliesToALostLock(t *testing.T) {
	s := startServer(t)
	const longer = 3 * time.Hour
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if words := command.Args(); command.Name() == "lock.acquire" {
			words[3] = longer.Milliseconds()
		} else if command.Name() == "lock.extend" && words[3] == time.Second.Milliseconds() {
			return errorReply("NOREPLICAS locking is paused")
		}
		return next(ctx, command)
	})
	isShortened := func(name string, released error) {
		t.Helper()
		failsWith(t, released, lockfence.ErrLost)
		eventually(t, "the lease is shortened", func() bool { return s.count(name, "ttl-ms") <= time.Hour.Milliseconds() })
		equal(t, s.count(name, "ttl-ms") > (time.Hour/2).Milliseconds(), true)
	}
	minimum := lockfence.HoldAtLeast(time.Hour)

	expired := take(t, locks, "expired", minimum, lockfence.TTL(time.Second))
	awaitLoss(t, expired.Context(), lockfence.Expired)
	isShortened("expired", expired.Release(background))

	overtaken, data := take(t, locks, "overtaken", minimum, lockfence.TTL(longer)), s.locks(t)
	s.do(t, "FENCE.ADVANCE", "fence:overtaken", overtaken.Token()+1)
	_, err := overtaken.Fence(background, data)
	failsWith(t, err, lockfence.ErrFenced, lockfence.ErrLost)
	isShortened("overtaken", overtaken.Release(background))

	group, err := locks.AcquireAll(background, []string{"broken", "intact"}, minimum, lockfence.TTL(longer))
	must(t, err)
	s.do(t, "LOCK.BREAK", "broken")
	awaitLoss(t, group.Context(), lockfence.Broken)
	isShortened("intact", group.Release(background))
	equal(t, s.count("broken", "holders"), 0)
}
