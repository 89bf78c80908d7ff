package lockfence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// meter counts round trips without a clock: a request is one deeper than the deepest reply that has arrived before it.
type meter struct {
	delay time.Duration // lets the requests of one round trip leave before its first reply arrives

	mutex                  sync.Mutex
	depth, dials, deferred int
}

type meteredConn struct {
	net.Conn
	meter *meter
	depth int
}

func (m *meter) dial(_ context.Context, network, address string) (net.Conn, error) {
	m.update(func() { m.dials++ })
	connection, err := net.Dial(network, address)
	return &meteredConn{Conn: connection, meter: m}, err
}

func (m *meter) update(change func()) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	change()
}

// roundTrips returns the number since its previous call.
func (m *meter) roundTrips() (count int) {
	m.update(func() { count, m.depth = m.depth, 0 })
	return count
}

func (m *meter) hasDeferred() (hasDeferred bool) {
	m.update(func() { hasDeferred = m.deferred > 0 })
	return hasDeferred
}

func (c *meteredConn) Write(request []byte) (int, error) {
	c.depth = 0
	if bytes.Contains(request, []byte("LOCK.")) {
		c.meter.update(func() {
			c.depth = c.meter.depth + 1
			c.meter.deferred += bytes.Count(request, []byte("DEFER"))
		})
		time.Sleep(c.meter.delay)
	}
	return c.Conn.Write(request)
}

func (c *meteredConn) Read(reply []byte) (int, error) {
	defer c.meter.update(func() { c.meter.depth = max(c.meter.depth, c.depth) })
	return c.Conn.Read(reply)
}

func tagged(count int) (names []string) {
	for _, name := range numbered(count) {
		names = append(names, "{a}"+name)
	}
	return names
}

func allAreFree(t *testing.T, s *server, names []string) {
	t.Helper()
	for _, name := range names {
		s.await(t, name, "holders", 0)
	}
}

func TestAGroupOfAHundredTakesAtMostTwelveRoundTrips(t *testing.T) {
	single := startServer(t)
	for _, s := range []*server{single, startCluster(t, 1)[0]} {
		m := &meter{delay: 30 * time.Millisecond}
		settings := &redis.UniversalOptions{Addrs: []string{s.address}, IsClusterMode: s != single, PoolSize: 20, Dialer: m.dial}
		locks := locksOn(t, redis.NewUniversalClient(settings), anHour)
		// A stall of the machine can split a round trip, so that try does not count.
		eventually(t, "the group takes few round trips", func() bool {
			group, err := locks.AcquireAll(within(t, patience), tagged(100))
			must(t, err)
			acquiring := m.roundTrips()
			must(t, group.Release(background))
			releasing := m.roundTrips()
			t.Log("round trips: ", acquiring, releasing)
			return acquiring <= 12 && releasing <= 2
		})
		allAreFree(t, s, tagged(100))
	}
}

// Other connections would not be closed after a failover.
func TestPipelinesUseTheMainPool(t *testing.T) {
	s, m := startServer(t), new(meter)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 8, Dialer: m.dial})
	locks := locksOn(t, client, anHour)
	fillPool(t, client, 8)
	group, err := locks.AcquireAll(background, numbered(100))
	must(t, err)
	must(t, group.Release(background))
	equal(t, m.hasDeferred(), true)
	equal(t, m.dials, 8)
}

// prefixer adds a prefix to the key of each lock command, alone or in a pipeline.
type prefixer struct{ hook }

func (prefixer) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, commands []redis.Cmder) error {
		for _, command := range commands {
			addPrefix(command)
		}
		return next(ctx, commands)
	}
}

func addPrefix(command redis.Cmder) {
	if strings.Contains(command.Name(), ".") {
		command.Args()[1] = fmt.Sprint("app:", command.Args()[1])
	}
}

func TestHooksSeeEachCommandOfALargeGroupOnceAndAsUsual(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	for _, place := range []string{"before New", "after New"} {
		m := new(meter)
		client := redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 8, Dialer: m.dial})
		if place == "after New" {
			locksOn(t, client)
		}
		var grants atomic.Int64
		client.AddHook(prefixer{func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			addPrefix(command)
			err := next(ctx, command)
			if command.Name() == "lock.acquire" && ctx.Value(spanKey{}) == "mine" && !strings.Contains(fmt.Sprint(command.Args()), "DEFER") {
				if _, isToken := command.(interface{ Val() any }).Val().(int64); isToken {
					grants.Add(1)
				}
			}
			return err
		}})
		group, err := locksOn(t, client, anHour).AcquireAll(context.WithValue(within(t, patience), spanKey{}, "mine"), numbered(50))
		must(t, err)
		equal(t, grants.Load() >= 50, true) // on a busy machine, a replica can lag
		equal(t, m.hasDeferred(), place == "before New")
		for name, token := range group.Tokens() {
			equal(t, primary.count("app:"+name, "token"), token)
		}
		must(t, group.Release(background))
	}
}

func TestADeferredRenewalCountsOnlyOnceTheReplicasHaveIt(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	m := new(meter)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 8, Dialer: m.dial}), anHour)
	group, err := locks.AcquireAll(within(t, patience), numbered(50))
	must(t, err)
	equal(t, m.hasDeferred(), true)
	for name, token := range group.Tokens() {
		equal(t, replica.count(name, "token"), token)
	}
	replica.pause()
	failsWith(t, group.Renew(background), lockfence.ErrUnavailable)
	must(t, group.Release(background))
	allAreFree(t, primary, numbered(50))
}

func TestADeferredGrantThatIsNotConfirmedIsNotReturnedAndLeavesNoLease(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	w, ctx := new(wire), stage(t, time.Hour)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 8, Dialer: w.dial}), anHour)
	w.harm.Store(&harm{word: "DEFER", before: replica.pause})
	gathering := gather(opaque{ctx}, locks, numbered(50))
	eventually(t, "a confirmation fails", func() bool { return primary.refusals("UNCONFIRMED")+primary.refusals("NOREPLICAS") > 0 })
	ctx.expire()
	_, err := gathering()
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	allAreFree(t, primary, numbered(50))
}

func TestALargeGroupNeedsNoPermissionToConfirm(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	primary.do(t, "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-fence.check")
	m := new(meter)
	settings := &redis.Options{Addr: primary.address, Username: "app", Password: "secret", PoolSize: 8, Dialer: m.dial}
	group, err := locksOn(t, redis.NewClient(settings), anHour).AcquireAll(within(t, patience), numbered(50))
	must(t, err)
	equal(t, m.hasDeferred(), true)
	m.update(func() { m.deferred = 0 })
	must(t, group.Renew(background))
	equal(t, m.hasDeferred(), false)
	must(t, group.Release(background))
	allAreFree(t, primary, numbered(50))
}

func TestAPipelineWhoseReplyIsLostIsRepeated(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	for _, word := range []string{"DEFER", "CONFIRM"} {
		w := new(wire)
		locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 8, Dialer: w.dial}), anHour)
		w.loseReplyTo(word)
		group, err := locks.AcquireAll(within(t, patience), numbered(50))
		must(t, err)
		equal(t, w.harm.Load(), nil)
		must(t, group.Release(background))
		allAreFree(t, primary, numbered(50))
	}
}

func TestACancelledCallerFailsNoOtherInItsPipeline(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	for _, s := range []*server{startBare(t, withModule()), primary} {
		m, names := &meter{delay: time.Millisecond}, numbered(40)
		settings := &redis.Options{Addr: s.address, PoolSize: 8, Dialer: m.dial, ContextTimeoutEnabled: true}
		locks, patient := locksOn(t, redis.NewClient(settings), anHour), within(t, patience)
		crowd(len(names), func(i int) {
			for range 10 {
				ctx, isHasty := patient, i%2 == 0
				if isHasty {
					ctx = within(t, rand.N(10*time.Millisecond))
				}
				lock, err := locks.Acquire(ctx, names[i])
				if err == nil {
					err = errors.Join(lock.Renew(patient), lock.Release(patient))
				} else if isHasty && errors.Is(err, context.DeadlineExceeded) {
					continue
				}
				if err != nil {
					t.Error(err)
				}
			}
		}).Wait()
		equal(t, m.hasDeferred(), true)
		allAreFree(t, s, names)
	}
}

// A circuit breaker would take that error for a failure of the server.
func TestHooksSeeNoCancellationOfAnotherCallerInThePipeline(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	w, names := &wire{roundTrip: 5 * time.Millisecond}, numbered(40)
	check := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if ctx.Err() == nil && strings.Contains(fmt.Sprint(err), context.Canceled.Error()) {
			t.Error(err)
		}
		return err
	}
	locks := hookedLocks(t, redis.Options{Addr: primary.address, PoolSize: 64, Dialer: w.dial}, "before New", check)
	eventually(t, "callers give up between a pipeline and its confirmation", func() bool {
		hasty, cancel := context.WithCancel(background)
		defer cancel()
		w.harm.Store(&harm{word: "DEFER", before: cancel})
		crowd(len(names), func(i int) {
			lock, err := locks.Acquire([]context.Context{background, hasty}[i%2], names[i])
			if err == nil {
				if token := replica.count(names[i], "token"); token != lock.Token() {
					t.Errorf("the replica has token %d, want %d", token, lock.Token())
				}
				lock.Release(background)
			} else if i%2 == 0 {
				t.Error(err)
			}
		}).Wait()
		allAreFree(t, primary, names)
		return hasty.Err() != nil
	})
}

// redirectedConn has the server answer a confirmation as if its key had just been migrated.
type redirectedConn struct {
	net.Conn
	isDue func() bool
}

func (c redirectedConn) Write(request []byte) (int, error) {
	if bytes.Contains(request, []byte("CONFIRM")) && c.isDue() {
		_, err := fmt.Fprint(c.Conn, `EVAL "return {err = 'ASK 1 127.0.0.1:1'}" 0`, "\r\n")
		return len(request), err
	}
	return c.Conn.Write(request)
}

func TestHooksSeeNoRedirectionOfAnotherKeyInThePipeline(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	var isDue atomic.Bool
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection, err := net.Dial(network, address)
		return redirectedConn{connection, func() bool { return isDue.CompareAndSwap(true, false) }}, err
	}
	check := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if strings.Contains(fmt.Sprint(err), "ASK") {
			t.Error(err)
		}
		return err
	}
	locks := hookedLocks(t, redis.Options{Addr: primary.address, PoolSize: 8, Dialer: dial}, "before New", check)
	isDue.Store(true)
	group, err := locks.AcquireAll(within(t, patience), numbered(50))
	must(t, err)
	equal(t, primary.refusals("ASK"), 1)
	must(t, group.Release(background))
}

func TestACommandIsRepeatedIfItsOwnConfirmationFailsToo(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	m := new(meter)
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := m.dial(ctx, network, address)
		return redirectedConn{connection, func() bool { return true }}, err
	}
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 8, Dialer: dial}), anHour)
	group, err := locks.AcquireAll(within(t, patience), numbered(50))
	must(t, err)
	equal(t, m.hasDeferred(), true)
	if alone := primary.calls("lock.acquire") + primary.calls("lock.extend") - m.deferred; alone < m.deferred {
		t.Errorf("%d commands were deferred, but only %d have waited for the replica", m.deferred, alone)
	}
	must(t, group.Release(background))
}

func TestACrowdWithoutDeadlinesSharesPipelinesAndMeetsNoError(t *testing.T) {
	s, m, names := startServer(t), &meter{delay: 5 * time.Millisecond}, numbered(40)
	var failures atomic.Int64
	count := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if err != nil && strings.HasPrefix(command.Name(), "lock.") {
			failures.Add(1)
		}
		return err
	}
	locks := hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 8, Dialer: m.dial}, "before New", count)
	held, errs := make([]*lockfence.Lock, len(names)), make([]error, len(names))
	eventually(t, "acquires share a pipeline", func() bool {
		crowd(len(names), func(i int) { held[i], errs[i] = locks.Acquire(background, names[i]) }).Wait()
		must(t, errors.Join(errs...))
		crowd(len(names), func(i int) { errs[i] = held[i].Release(background) }).Wait()
		must(t, errors.Join(errs...))
		equal(t, failures.Load(), 0)
		return m.hasDeferred()
	})
}

func TestACallerLeavesAPipelineThatWaitsForAConnection(t *testing.T) {
	const poolSize = 8
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: poolSize, PoolTimeout: patience})
	locks := locksOn(t, client, anHour)
	must(t, take(t, locks, "first use").Release(background))
	blocked := crowd(poolSize, func(int) { client.BLPop(background, 0, "list") })
	eventually(t, "the pool is full", func() bool { return s.info("clients", "blocked_clients") == poolSize })

	// Four go alone, and the others share pipelines.
	var waiters []func() *lockfence.Lock
	for _, name := range numbered(7) {
		waiters = append(waiters, queueFor(t, locks, name))
	}
	_, err := locks.Acquire(within(t, 300*time.Millisecond), "hasty")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	s.do(t, "LPUSH", "list", 1, 2, 3, 4, 5, 6, 7, 8)
	blocked.Wait()
	for _, waiter := range waiters {
		waiter()
	}
	s.await(t, "hasty", "holders", 0)
}
