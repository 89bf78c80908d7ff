package lockfence

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// borrowTime limits the wait for a connection that was idle, but that another goroutine has just taken.
const borrowTime = 100 * time.Millisecond

var errSuspect = errors.New("lockfence: another connection of this pool was silent")

var warnOfIdleConnections = sync.OnceFunc(func() {
	warn("lockfence: with this go-redis, each idle connection to a silent server costs a lock one ReadTimeout", "version", redis.Version())
})

// dropIdle closes the idle connections of a lock's pool, because a request that was sent at this time got no answer. After a
// failover behind one address they are all silent, and each would cost a whole timeout. Requests that hang together drop once.
//
// The task fails and closes nothing unless a new connection works before ctx ends. Otherwise the server may only be slow, or the
// idle connections may be the last that work.
func (s *server) dropIdle(ctx context.Context, name string, sent time.Time) *task {
	return spawn(func() error {
		p, err := s.poolOf(ctx, name)
		if err != nil {
			return err
		}
		p.dropping.Lock()
		defer p.dropping.Unlock()
		if sent.Before(p.dropped) {
			return nil
		}
		if ctx.Err() != nil || time.Since(p.spared) < maxBackoff {
			return errNoAnswer
		}
		if !connectsQuickly(ctx, p.client) {
			p.spared = time.Now()
			return errNoAnswer
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !removeIdle(p.client) {
			go warnOfIdleConnections()
		}
		p.dropped = time.Now()
		return nil
	})
}

// connectsQuickly reports whether a new connection logs in before it is overdue.
//
// A subscription is the public way to a connection outside the pool, with the client's dial hooks and credentials. One without
// channels needs no permission: the server refuses its form first, and go-redis does not wait for that reply.
func connectsQuickly(ctx context.Context, client *redis.Client) bool {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), overdue)
	defer cancel()
	connecting := spawn(func() error {
		subscription := withoutBreakers(client).Subscribe(ctx)
		defer subscription.Close()
		return subscription.Subscribe(ctx)
	})
	return connecting.await(ctx) && connecting.err == nil
}

// withoutBreakers returns a copy of the client whose reads end when they are overdue. A circuit breaker must not count those
// timeouts, so the copy has no Limiter and no hooks for commands. It still dials through the original's hooks.
func withoutBreakers(client *redis.Client) (copied *redis.Client) {
	copied = client.WithTimeout(overdue)
	copied.Options().Limiter = nil
	defer func() { _ = recover() }() // reflect panics if the name has changed, and the hooks then stay
	unexportedField(copied, "hooksMixin").SetZero()
	return copied.WithTimeout(overdue) // sets up an empty chain of hooks
}

// removeIdle borrows the idle connections, and returns them as broken. It reports whether this go-redis allows that.
//
// It needs an unexported field. The public way is a command that fails on each connection, which would open a circuit breaker.
func removeIdle(client *redis.Client) (ok bool) {
	defer func() { ok = recover() == nil }() // reflect panics if a name or a type has changed
	connections := unexportedField(client, "connPool").Elem()
	get, remove := connections.MethodByName("Get"), connections.MethodByName("Remove")
	// A connection that Remove does not take would be missing from the pool forever.
	wanted := []reflect.Type{reflect.TypeFor[context.Context](), get.Type().Out(0), reflect.TypeFor[error]()}
	remove = remove.Convert(reflect.FuncOf(wanted, nil, false))

	// With MinIdleConns, the pool puts new connections before the old ones. So all are borrowed before the first is removed.
	for left := client.PoolStats().IdleConns; left > 0 && client.PoolStats().IdleConns > 0; left-- {
		ctx, cancel := context.WithTimeout(context.Background(), borrowTime)
		borrowed := get.Call([]reflect.Value{reflect.ValueOf(ctx)})
		cancel()
		if !borrowed[1].IsNil() {
			break
		}
		defer remove.Call([]reflect.Value{reflect.ValueOf(context.Background()), borrowed[0], reflect.ValueOf(errSuspect)})
	}
	return true
}
