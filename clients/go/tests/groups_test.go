package lockfence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"lockfence.invalid/lockfence"
)

func TestAGroupIsAllOrNone(t *testing.T) {
	s := startServer(t)
	locks, requests := s.countedLocks(t, anHour, lockfence.HoldAtLeast(time.Hour))
	take(t, s.locks(t), "b")
	_, err := locks.TryAcquireAll(background, []string{"b", "a"})
	failsWith(t, err, lockfence.ErrHeld)
	ctx := stage(t, time.Hour)
	gathering := gather(opaque{ctx}, locks, []string{"b", "a"})
	eventually(t, "the group has one lock, and has read the refusal of the other", func() bool { return requests.Load() > 2 })
	ctx.expire()
	_, err = gathering()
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

func numbered(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprintf("%03d", i))
	}
	return names
}

func gather(ctx context.Context, locks *lockfence.Lockfence, names []string, options ...lockfence.Option) func() (*lockfence.Group, error) {
	return later(func() (*lockfence.Group, error) { return locks.AcquireAll(ctx, names, options...) })
}

func TestTheRoundTripsOfAGroup(t *testing.T) {
	s := startServer(t)
	for _, c := range []struct {
		locks, poolSize         int
		acquire, renew, release []int // the first acquire is not among them
	}{
		{100, 20, []int{2, 4, 8, 16, 32, 37}, []int{100}, []int{100}},
		{300, 20, []int{2, 4, 8, 16, 32, 64, 128, 45}, []int{128, 128, 44}, []int{128, 128, 44}},
		{100, 200, []int{2, 4, 8, 16, 32, 37}, []int{100}, []int{100}},
		{2, 80, nil, []int{1}, []int{1, 1}},
		{3, 1, nil, []int{1, 1}, []int{1, 1, 1}},
	} {
		locks, r := relayed(t, s, c.poolSize)
		r.hold("lock.acquire", "lock.extend", "lock.release")
		gathering := gather(within(t, patience), locks, numbered(c.locks))
		r.pass(t, slices.Concat(c.acquire, c.renew)...)
		group, err := gathering()
		must(t, err)
		releasing := later(func() (any, error) { return nil, group.Release(background) })
		r.pass(t, c.release...)
		_, err = releasing()
		must(t, err)
	}
}

func TestAGroupHoldsNoLaterLockWhileItWaits(t *testing.T) {
	s, names := startServer(t), numbered(7)
	locks, _ := relayed(t, s, 20)
	rival := take(t, s.locks(t), "004")
	take(t, s.locks(t), "006", lockfence.Shared())
	_, err := locks.TryAcquireAll(background, names, lockfence.HoldAtLeast(time.Hour))
	failsWith(t, err, lockfence.ErrHeld)
	mentions(t, err, "004")
	equal(t, s.count("005", "grants"), 0)
	// A failed group waits only briefly for its releases, and a lease that is left would change the next batches.
	for _, name := range names[:4] {
		s.await(t, name, "holders", 0)
	}

	gathering := gather(within(t, patience), locks, names[:6], lockfence.HoldAtLeast(time.Hour))
	s.await(t, "004", "waiters", 1)
	equal(t, [3]int64{s.count("003", "holders"), s.count("005", "grants"), s.count("005", "holders")}, [3]int64{1, 1, 0})
	must(t, rival.Release(background))
	group, err := gathering()
	must(t, err)
	equal(t, group.Tokens()["005"], s.count("005", "token"))
	must(t, group.Release(background))
}

func TestABatchLeavesConnectionsForRenewals(t *testing.T) {
	s := startServer(t)
	var isStalled atomic.Bool
	var stalled, releases atomic.Int64
	resume := make(chan struct{})
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection, err := net.Dial(network, address)
		return stallingConn{connection, func(request []byte) {
			if isStalled.Load() && bytes.Contains(request, []byte("LOCK.RELEASE")) {
				stalled.Add(1)
				releases.Add(int64(bytes.Count(request, []byte("LOCK.RELEASE"))))
				<-resume
			}
		}}, err
	}
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Dialer: dial, PoolSize: 8, ReadTimeout: patience}), anHour)
	holder, names := take(t, locks, "mine"), numbered(40)
	var groups [2]*lockfence.Group
	for i := range groups {
		var err error
		groups[i], err = gather(background, locks, names[20*i:][:20])()
		must(t, err)
	}
	isStalled.Store(true)
	var failures [2]error
	releasing := crowd(2, func(i int) { failures[i] = groups[i].Release(background) })
	eventually(t, "the releases are under way", func() bool { return releases.Load() == int64(len(names)) })
	renewal, taken := holder.Renew(within(t, patience)), stalled.Load()
	close(resume)
	releasing.Wait()
	must(t, errors.Join(renewal, failures[0], failures[1]))
	equal(t, taken <= 5, true) // half of the pool, and one pipeline that has waited long enough
}

type stallingConn struct {
	net.Conn
	before func(request []byte)
}

func (c stallingConn) Write(request []byte) (int, error) {
	c.before(request)
	return c.Conn.Write(request)
}

func TestAGroupThatHasWaitedIsCalledHeldOnlyIfItsLastNodeAnswers(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 2)
	endMigration := migrate(t, "b", nodes[0], nodes[1])
	endMigration()
	rival := nodes[0].locks(t, anHour)
	// timeOut lets the group wait for "a", and ends its context as it asks the other node for "b".
	timeOut := func(beforeEnd func()) error {
		ctx, holder := stage(t, time.Hour), take(t, rival, "a")
		var requests atomic.Int64
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[0].address}})
		client.AddHook(hook(func(values context.Context, command redis.Cmder, next redis.ProcessHook) error {
			if command.Name() != "lock.acquire" || isLastQuestion(command) {
				return next(values, command)
			}
			requests.Add(1)
			if command.Args()[1] == "b" {
				beforeEnd()
				ctx.expire()
				<-values.Done()
				return values.Err()
			}
			return next(values, command)
		}))
		gathering := gather(opaque{ctx}, locksOn(t, client, anHour), []string{"a", "b"})
		eventually(t, "the group has read a refusal", func() bool { return requests.Load() > 1 })
		must(t, holder.Release(background))
		_, err := gathering()
		return err
	}
	// After a stall of the machine, the answers come too late, so that try does not count.
	eventually(t, "a healthy node is not blamed", func() bool { return errors.Is(timeOut(func() {}), lockfence.ErrHeld) })
	defer nodes[1].kill() // in go-redis 9.19, Close hangs while a request to a frozen server is pending
	failsWith(t, timeOut(nodes[1].pause), lockfence.ErrUnavailable, context.DeadlineExceeded)
}
