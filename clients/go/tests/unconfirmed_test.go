package lockfence_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const errUnconfirmed = errorReply("UNCONFIRMED the replicas have not confirmed this command in time")

// laggard is a hook that lets a command run, and then replaces its reply, as the module does if a replica lags.
type laggard struct {
	mutex   sync.Mutex
	command string
	key     string
	left    int
	owners  []any // of each such command that has succeeded on the server
}

func withLaggard(t *testing.T, s *server) (*lockfence.Lockfence, *laggard) {
	l := new(laggard)
	return hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 20}, "before New", l.process), l
}

// spoil replaces the next successful replies to a command for this key.
func (l *laggard) spoil(command, key string, times int) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.command, l.key, l.left, l.owners = command, key, times, nil
}

func (l *laggard) process(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	err := next(ctx, command)
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if err != nil || command.Name() != l.command || command.Args()[1] != l.key {
		return err
	}
	if l.owners = append(l.owners, command.Args()[2]); len(l.owners) > l.left {
		return nil
	}
	return errUnconfirmed
}

// sent returns how often the command has succeeded on the server, and with how many owners.
func (l *laggard) sent() [2]int {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return [2]int{len(l.owners), len(slices.Compact(slices.Clone(l.owners)))}
}

func isUnconfirmed(t *testing.T, err error) {
	t.Helper()
	failsWith(t, err, lockfence.ErrUnavailable)
	mentions(t, err, "UNCONFIRMED")
	equal(t, errors.Is(err, lockfence.ErrNotRun), false)
}

func TestAWaiterThatPollsAsksAgainForItsUnconfirmedGrant(t *testing.T) {
	s := startServer(t)
	l, holder := new(laggard), take(t, s.locks(t), "a")
	waiter := queueFor(t, hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 1}, "before New", l.process), "a", anHour)
	s.await(t, "a", "waiters", 1)
	l.spoil("lock.acquire", "a", 2)
	must(t, holder.Release(background))
	must(t, waiter().Release(background))
	equal(t, l.sent(), [2]int{3, 1})
	equal(t, s.count("a", "holders"), 0)
}

func TestAGrantThatIsUnconfirmedAfterTheDeadlineDoesNotLookLikeAHeldLock(t *testing.T) {
	s := startServer(t)
	// The module either answers with an error or closes the connection.
	for _, failure := range []error{errUnconfirmed, io.EOF} {
		// After a stall of the machine, the call may end before it has read the reply, so that try does not count.
		eventually(t, "the error names the cause", func() bool {
			ctx := stage(t, time.Hour)
			locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(values context.Context, command redis.Cmder, next redis.ProcessHook) error {
				if err := next(values, command); command.Name() != "lock.acquire" {
					return err
				}
				ctx.expire()
				return failure
			})
			_, err := locks.Acquire(ctx, "a", anHour)
			failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
			s.await(t, "a", "holders", 0)
			return errors.Is(err, failure)
		})
	}
}

func TestAWaiterBehindAnUnconfirmedGrantDoesNotCallTheLockHeld(t *testing.T) {
	s := startServer(t)
	confirmed, confirm := context.WithCancel(background)
	defer confirm()
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if command.Name() == "lock.acquire" {
			<-confirmed.Done()
		}
		return err
	})
	head := queueFor(t, locks, "a")
	s.await(t, "a", "holders", 1)
	failsWith(t, timeOutWhen(t, locks, "a", atOnce), lockfence.ErrUnavailable, context.DeadlineExceeded)
	confirm()
	head()
}

func TestAnUnconfirmedRenewalCostsNoLock(t *testing.T) {
	s := startServer(t)
	locks, l := withLaggard(t, s)
	lock := take(t, locks, "a", anHour)
	l.spoil("lock.extend", "a", 1000)
	isUnconfirmed(t, lock.Renew(background))
	eventually(t, "the renewal keeps trying", func() bool { return l.sent()[0] > 3 })
	_, err := lock.Detach(background)
	isUnconfirmed(t, err)

	l.spoil("lock.extend", "a", 0)
	detached, err := lock.Detach(background)
	must(t, err)
	other, l := withLaggard(t, s)
	l.spoil("lock.extend", "a", 1)
	_, err = other.Resume(background, detached)
	isUnconfirmed(t, err)
	resumed, err := other.Resume(background, detached)
	must(t, err)
	must(t, resumed.Release(background))
}
