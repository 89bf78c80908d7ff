package lockfence_test

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestALeaseIsRenewed(t *testing.T) {
	s := startServer(t)
	lock := take(t, s.locks(t), "a", lockfence.TTL(2*time.Second))
	eventually(t, "the lock outlives its TTL", func() bool { return s.count("a", "held-ms") > 2200 })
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
