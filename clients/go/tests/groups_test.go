package lockfence_test

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"lockfence.invalid/lockfence"
)

func TestAGroupIsAllOrNone(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour, lockfence.HoldAtLeast(time.Hour))
	take(t, s.locks(t), "b")
	_, err := locks.TryAcquireAll(background, []string{"b", "a"})
	failsWith(t, err, lockfence.ErrHeld)
	_, err = locks.AcquireAll(within(t, time.Second), []string{"b", "a"})
	failsWith(t, err, lockfence.ErrHeld)
	s.await(t, "a", "holders", 0)
	equal(t, s.count("a", "grants"), 2)
}

func TestAGroupStartsAgainIfAMemberIsLostWhileItWaits(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t, anHour)
	rival := take(t, s.locks(t), "b")
	waiter := later(func() (*lockfence.Group, error) {
		return locks.AcquireAll(within(t, patience), []string{"b", "a", "b"})
	})
	s.await(t, "b", "waiters", 1)
	s.do(t, "LOCK.BREAK", "a")
	s.await(t, "a", "grants", 2)

	// This time the grant comes before the next check.
	s.await(t, "b", "waiters", 1)
	s.do(t, "LOCK.BREAK", "a")
	must(t, rival.Release(background))
	group, err := waiter()
	must(t, err)
	equal(t, len(group.Tokens()), 2)
	equal(t, group.Tokens()["a"], s.count("a", "token"))

	s.do(t, "LOCK.BREAK", "a")
	awaitLoss(t, group.Context(), lockfence.Broken)
	failsWith(t, group.Release(background), lockfence.ErrLost)
	s.await(t, "b", "holders", 0)
}

func TestHoldAtLeastKeepsAWholeGroup(t *testing.T) {
	s := startServer(t)
	group, err := s.locks(t).TryAcquireAll(background, []string{"a", "b"}, lockfence.HoldAtLeast(time.Hour))
	must(t, err)
	must(t, group.Release(background))
	equal(t, min(s.count("a", "ttl-ms"), s.count("b", "ttl-ms")) > (time.Hour/2).Milliseconds(), true)
}

func TestALostGroupKeepsItsOtherLockUntilMaxHold(t *testing.T) {
	const maxHold = 2 * time.Second
	s, began := startServer(t), time.Now()
	group, err := s.locks(t, anHour).AcquireAll(background, []string{"a", "b"}, lockfence.MaxHold(maxHold))
	must(t, err)
	s.do(t, "LOCK.BREAK", "a")
	failsWith(t, group.Renew(background), lockfence.ErrLost)
	s.await(t, "b", "holders", 0)
	equal(t, time.Since(began) >= maxHold, true)
}

// silentFrom is a connection that delivers nothing once a request has had the word.
type silentFrom struct {
	net.Conn
	word     string
	isSilent *atomic.Bool
}

func (c silentFrom) Write(request []byte) (int, error) {
	if bytes.Contains(request, []byte(c.word)) || c.isSilent.Load() {
		c.isSilent.Store(true)
		return len(request), nil
	}
	return c.Conn.Write(request)
}

func TestAGroupWhoseServerFallsSilentIsNotCalledHeld(t *testing.T) {
	s := startServer(t)
	var isSilent atomic.Bool
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection, err := net.Dial(network, address)
		return silentFrom{connection, "second", &isSilent}, err
	}
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Dialer: dial}))
	_, err := locks.TryAcquireAll(background, []string{"first", "second"}, lockfence.TTL(time.Second))
	failsWith(t, err, lockfence.ErrUnavailable)
}
