package lockfence_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// At MaxActiveConns, the application's commands would fail instead of waiting for a batch.
func TestNoBatchesIfThePoolCanBeExhausted(t *testing.T) {
	s := startServer(t)
	locks, r := relayedWith(t, &redis.Options{Addr: s.address, PoolSize: 64, MaxActiveConns: 32}, 16)
	r.hold("lock.acquire", "lock.extend")
	gathering := gather(within(t, patience), locks, numbered(7))
	r.pass(t, slices.Repeat([]int{1}, 6)...) // only confirmations: each acquire could have queued
	group, err := gathering()
	must(t, err)
	must(t, group.Release(background))

	holder := take(t, s.locks(t), "a")
	writer, _ := lineUp(t, locks, 1)
	readers, _ := lineUp(t, locks, 6, lockfence.Shared())
	must(t, holder.Release(background))
	handOver(t, s, writer)
	for holders := int64(2); holders <= 6; holders++ {
		r.await(t, 1)
		equal(t, s.count("a", "holders"), holders)
		r.pass(t, 1)
	}
	releaseEach(t, readers)
}

// soleConnection is a client with one open connection, whose server accepts no other.
type soleConnection struct {
	locks   *lockfence.Lockfence
	refused atomic.Bool
}

// newSoleConnection delays the given command until it has been refused once, so that a batch cannot get by on one connection.
func newSoleConnection(t *testing.T, s *server, delayed string, refusal ...any) *soleConnection {
	c := new(soleConnection)
	var isArmed atomic.Bool
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection, err := net.Dial(network, address)
		return stallingConn{connection, func(request []byte) {
			if isArmed.Load() && bytes.Contains(request, []byte(delayed)) && !bytes.Contains(request, []byte("KEEP")) {
				becomes(c.refused.Load)
			}
		}}, err
	}
	s.do(t, "ACL", "SETUSER", "app", "on", ">old", "~*", "+@all")
	client := redis.NewClient(&redis.Options{
		Addr: s.address, Username: "app", Password: "old", PoolSize: 20, Dialer: dial, ReadTimeout: patience,
	})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "fence.check" {
			return nil // a background check would take the connection
		}
		err := next(ctx, command)
		if isArmed.Load() && strings.EqualFold(command.Name(), delayed) && err != nil && !errors.Is(err, redis.Nil) {
			c.refused.Store(true)
		}
		return err
	}))
	c.locks = locksOn(t, client, anHour)
	must(t, take(t, c.locks, "first use").Release(background))
	s.do(t, refusal...)
	isArmed.Store(true)
	return c
}

func TestAGroupNeedsNoNewConnection(t *testing.T) {
	for cause, refusal := range map[string][]any{
		"password":   {"ACL", "SETUSER", "app", "<old", ">new"},
		"maxclients": {"CONFIG", "SET", "maxclients", 2},
	} {
		for _, command := range []string{"LOCK.ACQUIRE", "LOCK.EXTEND", "LOCK.RELEASE"} {
			t.Run(cause+"/"+command, func(t *testing.T) {
				s, names := startServer(t), numbered(7)
				sole := newSoleConnection(t, s, command, refusal...)
				group, err := sole.locks.AcquireAll(within(t, patience), names)
				must(t, err)
				must(t, group.Release(background))
				equal(t, sole.refused.Load(), true)
				for _, name := range names {
					equal(t, s.count(name, "holders"), 0)
				}
			})
		}
	}
}

func TestAReaderKeepsItsPositionIfItsBatchIsRefused(t *testing.T) {
	s := startServer(t)
	locks, r := relayed(t, s, 64)
	holder := take(t, s.locks(t), "a")
	writer, _ := lineUp(t, locks, 1)
	readers, _ := lineUp(t, locks, 6, lockfence.Shared())
	r.hold("lock.acquire")
	must(t, holder.Release(background))
	handOver(t, s, writer)
	r.await(t, 4)
	stranger := redis.NewClient(&redis.Options{Addr: s.address, Username: "nobody", Password: "wrong"})
	defer stranger.Close()
	r.lose(stranger.Ping(background).Err())
	r.hold()
	releaseEach(t, readers)
}

// expiring is a context at the moment when its deadline has come, but its timer has not yet ended it.
type expiring struct{ context.Context }

func (expiring) Deadline() (time.Time, bool) { return time.Now(), true }

// The other waiters would take a timeout of the socket for an outage.
func TestTheDeadlineOfAnInvitedReaderSparesItsSocket(t *testing.T) {
	s := startServer(t)
	locks, r := relayedWith(t, &redis.Options{Addr: s.address, PoolSize: 64, ContextTimeoutEnabled: true}, 32)
	holder := take(t, s.locks(t), "a")
	writer, _ := lineUp(t, locks, 1)
	readers, _ := lineUp(t, locks, 1, lockfence.Shared())
	ctx := stage(t, time.Hour)
	hasty := later(func() (*lockfence.Lock, error) { return locks.Acquire(expiring{ctx}, "a", lockfence.Shared()) })
	<-ctx.isAwaited
	r.hold("lock.acquire")
	must(t, holder.Release(background))
	handOver(t, s, writer)
	r.await(t, 1)
	equal(t, s.count("a", "holders"), 2)
	r.hold()
	releaseEach(t, append(readers, hasty))
}
