package lockfence_test

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"
)

// socket counts the writes that it gets before it was told to reset on close.
type socket struct {
	*net.TCPConn
	resets atomic.Bool
	unsafe *atomic.Int64
	told   atomic.Int64 // counts the calls of SetLinger
}

func (s *socket) SetLinger(seconds int) error {
	s.told.Add(1)
	s.resets.Store(seconds == 0)
	return s.TCPConn.SetLinger(seconds)
}

func (s *socket) Write(request []byte) (int, error) {
	if !s.resets.Load() && bytes.Contains(request, []byte("FENCE.WRITE")) {
		s.unsafe.Add(1)
	}
	return s.TCPConn.Write(request)
}

func TestWritesUseOnlyConnectionsThatAreReset(t *testing.T) {
	const writes = 12
	single := startServer(t)
	node := startCluster(t, 1)[0]
	for name, settings := range map[string]redis.UniversalOptions{
		"MinIdleConns": {MinIdleConns: 10},
		"PoolFIFO":     {MinIdleConns: 10, PoolFIFO: true},
		"cluster":      {MinIdleConns: 10, IsClusterMode: true},
	} {
		s := map[bool]*server{false: single, true: node}[settings.IsClusterMode]
		var unsafe atomic.Int64
		var delaysADial atomic.Bool
		locked, finishDial := context.WithCancel(background)
		settings.Addrs, settings.PoolSize, settings.DialTimeout = []string{s.address}, writes, patience
		settings.Dialer = func(_ context.Context, network, address string) (net.Conn, error) {
			if delaysADial.Swap(false) {
				<-locked.Done()
			}
			connection, err := net.Dial(network, address)
			if err != nil {
				return nil, err
			}
			return &socket{TCPConn: connection.(*net.TCPConn), unsafe: &unsafe}, nil
		}
		client := redis.NewUniversalClient(&settings)
		must(t, client.Exists(background, "{a}").Err())
		eventually(t, "the pool fills", func() bool { return client.PoolStats().TotalConns >= 10 })
		// When New is called, two connections are busy, and the pool is still dialling to replace one of them.
		delaysADial.Store(true)
		busy := crowd(2, func(int) { client.BLPop(background, 0, "{a}") })
		eventually(t, "connections are busy", func() bool { return s.info("clients", "blocked_clients") == 2 })

		lock := take(t, locksOn(t, client, anHour), "{a}"+name)
		finishDial()
		s.do(t, "LPUSH", "{a}", 1, 2)
		busy.Wait()

		s.do(t, "CLIENT", "PAUSE", patience.Milliseconds(), "WRITE")
		all := crowd(writes, func(int) { lock.Write(background, "{a}:data", 1, 0) })
		eventually(t, "each connection has a write", func() bool { return s.info("clients", "blocked_clients") == writes })
		s.do(t, "CLIENT", "UNPAUSE")
		all.Wait()
		equal(t, unsafe.Load(), 0)
	}
}

// lateDial holds up the first dial to a server. With MinIdleConns, a client starts it before it can get a hook.
type lateDial struct {
	to     *server
	begun  atomic.Bool
	mayEnd chan struct{}
	socket atomic.Pointer[socket]
	unsafe atomic.Int64
}

func newLateDial(to *server) *lateDial { return &lateDial{to: to, mayEnd: make(chan struct{})} }

func (d *lateDial) dial(_ context.Context, network, address string) (net.Conn, error) {
	connection, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	result := &socket{TCPConn: connection.(*net.TCPConn), unsafe: &d.unsafe}
	if address == d.to.address && !d.begun.Swap(true) {
		d.socket.Store(result)
		<-d.mayEnd
	}
	return result, nil
}

// endDuringWrite lets the dial end when a write is about to borrow a connection. The pool lends its newest.
func (d *lateDial) endDuringWrite(t *testing.T, client *redis.Client) {
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "fence.write" {
			before := client.PoolStats().TotalConns
			close(d.mayEnd)
			eventually(t, "the dial ends", func() bool { return client.PoolStats().TotalConns > before })
		}
		return next(ctx, command)
	}))
}

func TestAWriteResetsAConnectionThatArrivesAtTheLastMoment(t *testing.T) {
	late := newLateDial(startServer(t))
	client := redis.NewClient(&redis.Options{Addr: late.to.address, MinIdleConns: 1, Dialer: late.dial, DialTimeout: patience})
	eventually(t, "the dial begins", late.begun.Load)
	lock := take(t, locksOn(t, client, anHour), "a")
	late.endDuringWrite(t, client)

	must(t, lock.Write(background, "data", 1, 0))
	equal(t, late.unsafe.Load(), 0)
	equal(t, late.socket.Load().resets.Load(), true)
}

func TestWritesSoonAfterNewDoNotVisitThePool(t *testing.T) {
	first := newLateDial(startServer(t))
	close(first.mayEnd)
	client := redis.NewClient(&redis.Options{Addr: first.to.address, Dialer: first.dial, PoolSize: 1, DialTimeout: patience})
	must(t, client.Ping(background).Err())
	lock := take(t, locksOn(t, client, anHour), "a")
	for range 20 {
		must(t, lock.Write(background, "data", 1, 0))
	}
	equal(t, first.socket.Load().told.Load(), 1)
}

func TestARedirectedWriteResetsItsConnection(t *testing.T) {
	longOnEachDriver(t)
	t.Parallel()
	nodes := startCluster(t, 2)
	from, to := nodes[0], nodes[1]
	late := newLateDial(to)
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{from.address}, MinIdleConns: 1, Dialer: late.dial, DialTimeout: patience,
	})
	client.OnNewNode(func(node *redis.Client) {
		if node.Options().Addr == to.address {
			becomes(late.begun.Load)
			late.endDuringWrite(t, node)
		}
	})
	lock := take(t, locksOn(t, client, anHour), "{a}")
	endMigration := migrate(t, "{a}", from, to)
	endMigration()

	must(t, lock.Write(background, "{a}:data", 1, 0))
	equal(t, late.unsafe.Load(), 0)
	equal(t, late.socket.Load().resets.Load(), true)
}

func TestALateConnectionIsAlsoResetInAProgramThatNeverWrites(t *testing.T) {
	long(t)
	late := newLateDial(startServer(t))
	client := redis.NewClient(&redis.Options{Addr: late.to.address, MinIdleConns: 1, Dialer: late.dial})
	eventually(t, "the dial begins", late.begun.Load)
	locksOn(t, client)
	close(late.mayEnd)
	eventually(t, "the connection will be reset", func() bool {
		connection := late.socket.Load()
		return connection != nil && connection.resets.Load()
	})
}
