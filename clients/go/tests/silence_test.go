package lockfence_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// movingAddress is a failover behind one address. After each move, the connections from before it are silent.
type movingAddress struct{ moves atomic.Int64 }

func (a *movingAddress) dial(_ context.Context, network, address string) (net.Conn, error) {
	connection, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return &movingConn{Conn: connection, address: a, moves: a.moves.Load()}, nil
}

type movingConn struct {
	net.Conn
	address *movingAddress
	moves   int64
}

func (c *movingConn) Write(request []byte) (int, error) {
	if c.moves < c.address.moves.Load() {
		return len(request), nil
	}
	return c.Conn.Write(request)
}

const manyConnections = 60

func TestAHolderGoesPastSilentIdleConnections(t *testing.T) {
	single := startServer(t)
	node := startCluster(t, 1)[0]
	holders := map[*lockfence.Lock]*server{}
	for name, settings := range map[string]redis.UniversalOptions{
		"a short timeout": {ReadTimeout: time.Second},
		"a long timeout":  {ReadTimeout: patience},
		"MinIdleConns":    {MinIdleConns: 10},
		"PoolFIFO":        {PoolFIFO: true, MaxActiveConns: manyConnections},
		"cluster":         {IsClusterMode: true},
	} {
		s, address := map[bool]*server{false: single, true: node}[settings.IsClusterMode], new(movingAddress)
		settings.Addrs, settings.Dialer, settings.PoolSize = []string{s.address}, address.dial, manyConnections
		client := redis.NewUniversalClient(&settings)
		locks := locksOn(t, client)
		primary, _ := client.(*redis.Client)
		if cluster, ok := client.(*redis.ClusterClient); ok {
			primary, _ = cluster.MasterForKey(background, name)
		}
		fillPool(t, primary, manyConnections)
		holders[take(t, locks, name, lockfence.TTL(12*time.Second))] = s
		address.moves.Add(1)
	}
	for lock, s := range holders {
		eventually(t, "the lease is renewed or lost", func() bool {
			return lock.Err() != nil || s.count(lock.Name(), "held-ms")+s.count(lock.Name(), "ttl-ms") > 13000
		})
		must(t, lock.Release(background))
	}
}

func TestAWaiterGoesPastSilentIdleConnections(t *testing.T) {
	s, address := startServer(t), new(movingAddress)
	client := redis.NewClient(&redis.Options{
		Addr: s.address, Dialer: address.dial, PoolSize: manyConnections, ReadTimeout: 2 * time.Second,
	})
	locks := locksOn(t, client)
	fillPool(t, client, manyConnections)
	address.moves.Add(1)
	take(t, locks, "a")
}

// tunnel is a dial hook that alone knows the way to the server.
type tunnel struct {
	hook
	movingAddress
	to *server
}

func (u *tunnel) DialHook(redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, _ string) (net.Conn, error) {
		return u.dial(ctx, network, u.to.address)
	}
}

func TestGoingPastSilenceUsesDialHooksAndNeedsNoPermission(t *testing.T) {
	s := startServer(t, "user few on >secret ~* +@all")
	way := &tunnel{hook: passOn, to: s}
	client := redis.NewClient(&redis.Options{
		Addr: s.address, Username: "few", Password: "secret", PoolSize: manyConnections, ReadTimeout: 2 * time.Second,
		Dialer: func(context.Context, string, string) (net.Conn, error) { return nil, errors.ErrUnsupported },
	})
	client.AddHook(way)
	locks := locksOn(t, client)
	fillPool(t, client, manyConnections)
	s.do(t, "ACL", "SETUSER", "few", "-@all", "+client", "+lock.acquire", "+lock.extend", "+lock.release", "+fence.check")
	way.moves.Add(1)
	take(t, locks, "a")
	equal(t, len(s.do(t, "ACL", "LOG").([]any)), 0)
}

func TestASlowServerKeepsItsConnections(t *testing.T) {
	s := startServer(t)
	var dials atomic.Int64
	client := redis.NewClient(&redis.Options{
		Addr: s.address, ReadTimeout: patience,
		Dialer: func(_ context.Context, network, address string) (net.Conn, error) {
			dials.Add(1)
			return net.Dial(network, address)
		},
	})
	locks := locksOn(t, client)
	fillPool(t, client, 8)
	lock := take(t, locks, "a", lockfence.TTL(5*time.Second))
	s.pause()
	defer s.resume()
	awaitLoss(t, lock.Context(), lockfence.Expired)
	equal(t, dials.Load() > 8, true)
	equal(t, client.PoolStats().IdleConns, 7)
}

// failureCount sees what a circuit breaker sees, as a Limiter and as a hook.
type failureCount struct{ atomic.Int64 }

func (*failureCount) Allow() error { return nil }

func (f *failureCount) ReportResult(err error) {
	if err != nil && !errors.As(err, new(redis.Error)) {
		f.Add(1)
	}
}

func (f *failureCount) process(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	err := next(ctx, command)
	f.ReportResult(err)
	return err
}

type watchedConn struct {
	net.Conn
	failedReads *atomic.Int64
}

func (c watchedConn) Read(reply []byte) (int, error) {
	count, err := c.Conn.Read(reply)
	if err != nil {
		c.failedReads.Add(1)
	}
	return count, err
}

func TestTriesAtAFrozenServerEndAndOpenNoBreaker(t *testing.T) {
	s, failures := startServer(t), new(failureCount)
	var failedReads atomic.Int64
	client := redis.NewClient(&redis.Options{
		Addr: s.address, ReadTimeout: -1, Limiter: failures,
		Dialer: func(_ context.Context, network, address string) (net.Conn, error) {
			connection, err := net.Dial(network, address)
			return watchedConn{connection, &failedReads}, err
		},
	})
	client.AddHook(hook(failures.process))
	lock := take(t, locksOn(t, client), "a", lockfence.TTL(6*time.Second))
	s.pause()
	defer s.resume()
	awaitLoss(t, lock.Context(), lockfence.Expired)
	eventually(t, "a try has ended", func() bool { return failedReads.Load() > 0 })
	equal(t, failures.Load(), 0)

	// The client itself still reports to both.
	s.kill()
	eventually(t, "the hanging request fails", func() bool { return failures.Load() >= 2 })
}

func TestIdleConnectionsStayIfNoNewOneCanLogIn(t *testing.T) {
	s := startServer(t, "user app on >former ~* +@all")
	client := redis.NewClient(&redis.Options{Addr: s.address, Username: "app", Password: "former", ReadTimeout: 2 * time.Second})
	locks := locksOn(t, client, anHour)
	fillPool(t, client, 8)
	lock := take(t, locks, "a")
	s.do(t, "ACL", "SETUSER", "app", "resetpass", ">present")
	s.do(t, "CLIENT", "PAUSE", patience.Milliseconds(), "WRITE")
	failsWith(t, lock.Renew(background), lockfence.ErrUnavailable)
	s.do(t, "CLIENT", "UNPAUSE")
	must(t, client.Set(background, "data", 1, 0).Err())
	must(t, lock.Renew(background))
}

func TestCallsOfRenewTakeTurns(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: startServer(t).address, MaxActiveConns: 3})
	lock := take(t, locksOn(t, client, anHour), "a")
	failures := make([]error, 50)
	crowd(len(failures), func(i int) { failures[i] = lock.Renew(background) }).Wait()
	must(t, errors.Join(failures...))
}

// hangingRenewal holds up a client's first LOCK.EXTEND.
type hangingRenewal struct {
	began atomic.Bool
	end   func()
	locks *lockfence.Lockfence
}

func newHangingRenewal(t *testing.T, s *server, afterwards hook) *hangingRenewal {
	hanging, end := context.WithCancel(t.Context())
	h, client := &hangingRenewal{end: end}, redis.NewClient(&redis.Options{Addr: s.address})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() != "lock.extend" || h.began.Swap(true) {
			return next(ctx, command)
		}
		<-hanging.Done()
		return afterwards(context.WithoutCancel(ctx), command, next)
	}))
	h.locks = locksOn(t, client)
	return h
}

func passOn(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	return next(ctx, command)
}

func TestARenewalThatHangsDoesNotStopTheNext(t *testing.T) {
	s := startServer(t)
	lock := take(t, newHangingRenewal(t, s, passOn).locks, "a", lockfence.TTL(6*time.Second))
	eventually(t, "the lease is renewed or lost", func() bool { return lock.Err() != nil || s.calls("lock.extend") > 0 })
	must(t, lock.Release(background))
}

func TestARenewalThatWaitsForAFullPoolIsNotDoubled(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 1, PoolTimeout: patience})
	lock := take(t, locksOn(t, client), "a", lockfence.TTL(3*time.Second))
	only := client.Conn()
	defer only.Close()
	must(t, only.Ping(background).Err())
	eventually(t, "the lease ends", func() bool {
		equal(t, client.PoolStats().PendingRequests <= 1, true)
		return lock.Err() != nil
	})
}

func TestPausedRenewalsLeaveConnectionsForReads(t *testing.T) {
	s := startServer(t)
	groups := map[*redis.Client]*lockfence.Group{}
	// Each lease takes one connection. With two left, one renewal may pass, and the next must look at the pool again.
	for size, names := range map[int][]string{4: {"a", "b", "c"}, 5: {"d", "e", "f"}} {
		client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: size, PoolTimeout: time.Second, ReadTimeout: patience})
		group, err := locksOn(t, client).AcquireAll(background, names, lockfence.TTL(6*time.Second))
		must(t, err)
		defer group.Release(background)
		groups[client] = group
	}
	s.do(t, "CLIENT", "PAUSE", patience.Milliseconds(), "WRITE")
	defer s.do(t, "CLIENT", "UNPAUSE")
	for client, group := range groups {
		awaitLoss(t, group.Context(), lockfence.Expired)
		must(t, client.Exists(background, "data").Err())
	}
}

func TestARenewalThatPassesAndHangsIsPassedToo(t *testing.T) {
	s, address := startServer(t), new(movingAddress)
	client := redis.NewClient(&redis.Options{Addr: s.address, Dialer: address.dial, PoolSize: 20, ReadTimeout: patience})
	var moved atomic.Bool
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.extend" && !moved.Swap(true) {
			client.Ping(ctx) // leaves the connection that this renewal takes
			address.moves.Add(1)
		}
		return next(ctx, command)
	}))
	lock := take(t, locksOn(t, client), "a", lockfence.TTL(12*time.Second))
	address.moves.Add(1)
	eventually(t, "the lease is renewed or lost", func() bool {
		return lock.Err() != nil || s.count("a", "held-ms")+s.count("a", "ttl-ms") > 13000
	})
	must(t, lock.Release(background))
}

// A frozen primary gives such an answer when it thaws after its replacement.
func TestAnAnswerFromBeforeTheLastRenewalIsNoLoss(t *testing.T) {
	s := startServer(t)
	hanging := newHangingRenewal(t, s, func(_ context.Context, command redis.Cmder, _ redis.ProcessHook) error {
		command.(interface{ SetVal(any) }).SetVal(int64(0))
		return nil
	})
	lock := take(t, hanging.locks, "a", anHour)
	earlier := later(func() (any, error) { return nil, lock.Renew(background) })
	eventually(t, "the renewal hangs", hanging.began.Load)
	renewInsteadOfChecking(t, s)
	eventually(t, "a later renewal is confirmed", func() bool { return s.calls("lock.extend") > 1 })
	hanging.end()
	_, err := earlier()
	must(t, errors.Join(err, lock.Release(background)))
}

// renewInsteadOfChecking makes holders renew soon, whatever their TTL.
func renewInsteadOfChecking(t *testing.T, s *server) {
	s.do(t, "ACL", "SETUSER", "default", "-fence.check")
}

func TestALateRenewalNeitherDelaysNorCutsTheMinimumTime(t *testing.T) {
	s := startServer(t)
	hanging := newHangingRenewal(t, s, passOn)
	lock := take(t, hanging.locks, "a", anHour, lockfence.HoldAtLeast(3*time.Hour))
	renewing := later(func() (any, error) { return nil, lock.Renew(background) })
	eventually(t, "the renewal hangs", hanging.began.Load)
	must(t, lock.Release(background))
	hanging.end()
	_, err := renewing()
	failsWith(t, err, lockfence.ErrReleased)
	equal(t, s.calls("lock.extend"), 2)
	equal(t, s.count("a", "ttl-ms") > (2*time.Hour).Milliseconds(), true)
}

// From a login that a failover interrupts, go-redis 9.24 returns the error of a closed client.
func TestAClosedConnectionIsNoClosedClient(t *testing.T) {
	former, primary := startServer(t), startBare(t, withModule())
	sentinel := startBare(t, "sentinel myid 0000000000000000000000000000000000000001")
	sentinel.do(t, "SENTINEL", "MONITOR", "main", "127.0.0.1", former.port, 1)
	var client *redis.Client
	failOver := sync.OnceFunc(func() {
		sentinel.admin.Do(background, "SENTINEL", "REMOVE", "main")
		sentinel.admin.Do(background, "SENTINEL", "MONITOR", "main", "127.0.0.1", primary.port, 1)
		// A dial shows the new primary to go-redis, which closes its connections to the former one.
		if connection, err := client.Options().Dialer(background, "tcp", ""); err == nil {
			connection.Close()
		}
	})
	client = redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "main", SentinelAddrs: []string{sentinel.address},
		CredentialsProvider: func() (string, string) {
			failOver()
			return "", ""
		},
	})
	locks := locksOn(t, client)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		command.Args() // as a tracer does
		return next(ctx, command)
	}))
	must(t, take(t, locks, "a").Release(background))
	equal(t, primary.count("a", "grants"), 1)

	client.Close()
	_, err := locks.Acquire(within(t, patience), "a")
	equal(t, err, redis.ErrClosed)
}

func TestAWriteGoesPastAClosedConnectionOnlyIfItWasNotSent(t *testing.T) {
	s := startServer(t)
	for name, want := range map[string]error{"unsent": nil, "sent": redis.ErrClosed} {
		client := redis.NewClient(&redis.Options{Addr: s.address})
		locks := locksOn(t, client)
		var hasFailed atomic.Bool
		client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			if command.Name() != "fence.call" || hasFailed.Swap(true) {
				return next(ctx, command)
			}
			if name == "sent" {
				next(ctx, command)
			}
			return redis.ErrClosed
		}))
		equal(t, take(t, locks, "lock:"+name).Call(background, "INCR", name).Err(), want)
		equal(t, s.do(t, "GET", name), "1")
	}
}

func TestAWriteThatTimesOutLeavesThePoolUsable(t *testing.T) {
	s, address := startServer(t), new(movingAddress)
	client := redis.NewClient(&redis.Options{Addr: s.address, Dialer: address.dial, PoolSize: 1, ReadTimeout: 2 * time.Second})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "fence.check" {
			return nil // or it could use up the silent connection
		}
		return next(ctx, command)
	}))
	lock := take(t, locksOn(t, client, anHour), "a")
	address.moves.Add(1)
	isInDoubt(t, lock.Write(background, "data", "earlier", 0))
	equal(t, client.PoolStats().TotalConns, 0)
	must(t, lock.Write(background, "data", "later", 0))
}
