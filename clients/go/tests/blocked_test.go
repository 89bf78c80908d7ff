package lockfence_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// gate blocks its callers once it is shut, regardless of their contexts.
type gate struct {
	isShut  atomic.Bool
	blocked atomic.Int64
	opened  chan struct{}
}

func (g *gate) pass() {
	if g.isShut.Load() {
		g.blocked.Add(1)
		<-g.opened
	}
}

func TestAnExpiryIsReportedWhileTheDriverBlocks(t *testing.T) {
	const ttl = 2 * time.Second
	for name, clientWith := range map[string]func(*gate, *redis.Options) *redis.Client{
		"hook": func(g *gate, settings *redis.Options) *redis.Client {
			client := redis.NewClient(settings)
			client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
				g.pass()
				return next(ctx, command)
			}))
			return client
		},
		"dialer": func(g *gate, settings *redis.Options) *redis.Client {
			settings.Dialer = func(_ context.Context, network, address string) (net.Conn, error) {
				g.pass()
				return net.Dial(network, address)
			}
			return redis.NewClient(settings)
		},
		"credentials, which also fill the pool": func(g *gate, settings *redis.Options) *redis.Client {
			settings.PoolSize, settings.PoolTimeout = 1, time.Hour
			settings.CredentialsProvider = func() (username, password string) {
				g.pass()
				return "", ""
			}
			return redis.NewClient(settings)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t)
			g := &gate{opened: make(chan struct{})}
			defer close(g.opened)
			locks := locksOn(t, clientWith(g, &redis.Options{Addr: s.address}), lockfence.TTL(ttl))
			watched, polled := take(t, locks, "watched"), take(t, locks, "polled")
			g.isShut.Store(true)
			s.do(t, "CLIENT", "KILL", "TYPE", "normal")
			limit := time.Now().Add(ttl + time.Second)

			// Err reads the clock itself, so only a lock that nobody asks shows that the timer works.
			polling := later(func() (bool, error) { return becomes(func() bool { return polled.Err() != nil }), nil })
			awaitLoss(t, watched.Context(), lockfence.Expired)
			polling()
			equal(t, time.Now().Before(limit), true)
			equal(t, g.blocked.Load() > 0, true)
			failsWith(t, polled.Release(background), lockfence.ErrLost)
		})
	}
}
