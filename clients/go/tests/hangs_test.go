package lockfence_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestAServerThatFailsRightAfterARefusalIsAnOutage(t *testing.T) {
	for fault, begin := range map[string]func(*server){"hang": (*server).pause, "crash": (*server).kill} {
		t.Run(fault, func(t *testing.T) {
			s := startServer(t)
			s.do(t, "LOCK.ACQUIRE", "a", "rival", 3_600_000)
			locks, requests := s.countedLocks(t)
			defer s.kill() // in go-redis 9.19, Close hangs while a request to a frozen server is pending
			ctx := stage(t, time.Hour)
			head := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "a") })
			eventually(t, "the head has read a refusal", func() bool { return requests.Load() > 1 })
			begin(s)
			ctx.expire()
			failsWith(t, timeOutWhen(t, locks, "a", atOnce), lockfence.ErrUnavailable, context.DeadlineExceeded)
			_, err := head()
			failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
		})
	}
}

// The waiter behind the head needs a new connection for its last question.
func TestAHeldLockOnAFarServerIsNoOutage(t *testing.T) {
	long(t)
	s, w := startServer(t), &wire{roundTrip: 200 * time.Millisecond}
	holder := take(t, s.locks(t), "a", anHour)
	client := redis.NewClient(&redis.Options{Addr: s.address, Dialer: w.dial})
	requests := countQueueing(client)
	locks := locksOn(t, client)
	head := queueFor(t, locks, "a")
	failsWith(t, timeOutWhen(t, locks, "a", func() bool { return requests.Load() > 1 }), lockfence.ErrHeld, context.DeadlineExceeded)
	must(t, holder.Release(background))
	head()
}

func TestAGroupThatHasWaitedAndEndsAsAReplicaHangsIsAnOutage(t *testing.T) {
	// The replica hangs as the group asks for its last lock, or as it confirms its first.
	for _, last := range []string{"lock.acquire b", "lock.extend a"} {
		t.Run(last, func(t *testing.T) {
			primary, replica := startWaitingPrimary(t)
			ctx, holder := stage(t, time.Hour), take(t, primary.locks(t), "a", anHour)
			client := redis.NewClient(&redis.Options{Addr: primary.address})
			requests := countQueueing(client)
			var hangs atomic.Bool
			client.AddHook(hook(func(values context.Context, command redis.Cmder, next redis.ProcessHook) error {
				if words := command.Args(); len(words) > 1 && fmt.Sprint(command.Name(), " ", words[1]) == last && !hangs.Swap(true) {
					replica.pause()
					time.AfterFunc(50*time.Millisecond, ctx.expire)
				}
				return next(values, command)
			}))
			gathering := gather(opaque{ctx}, locksOn(t, client, anHour), []string{"a", "b"})
			eventually(t, "the group has read a refusal", func() bool { return requests.Load() > 1 })
			must(t, holder.Release(background))
			_, err := gathering()
			failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
		})
	}
}
