package lockfence

import (
	"context"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
)

const (
	// The longest and the shortest WAIT. With a ReadTimeout that allows neither, waiters poll.
	maxWaitSlice = time.Second
	minWaitSlice = 250 * time.Millisecond

	// Pollers ask less often the more there are, but often enough to keep their places.
	minPollPause   = 20 * time.Millisecond
	maxPollPause   = time.Second
	pausePerPoller = 2 * time.Millisecond
)

// pool rations the connections of one go-redis pool. Blocked waiters get a quarter of them, and polls and checks another
// quarter. The rest is always left for renewals, releases and the application.
type pool struct {
	client    *redis.Client
	blocking  semaphore
	polling   semaphore
	pollers   atomic.Int64
	waitSlice time.Duration

	prepared    atomic.Bool
	hasUnhooked atomic.Bool
	replacing   sync.Mutex
}

// semaphore is acquired by sending to it.
type semaphore chan struct{}

func (s semaphore) release() { <-s }

// pools keeps no client alive. A client keeps its pool alive, through its hook.
var (
	poolsMutex sync.Mutex
	pools      = map[weak.Pointer[redis.Client]]weak.Pointer[pool]{}
)

// poolOfClient returns the same pool for each Lockfence that uses the client.
func poolOfClient(client *redis.Client) *pool {
	key := weak.Make(client)
	poolsMutex.Lock()
	defer poolsMutex.Unlock()
	p := pools[key].Value()
	if p == nil {
		p = newPool(client)
		pools[key] = weak.Make(p)
		runtime.AddCleanup(client, forgetPool, key)
	}
	return p
}

func forgetPool(key weak.Pointer[redis.Client]) {
	poolsMutex.Lock()
	defer poolsMutex.Unlock()
	delete(pools, key)
}

func newPool(client *redis.Client) *pool {
	settings := client.Options()
	size := settings.PoolSize
	if settings.MaxActiveConns > 0 {
		size = min(size, settings.MaxActiveConns)
	}
	p := &pool{client: client, polling: make(semaphore, max(size/4, 1)), waitSlice: maxWaitSlice}
	if settings.ReadTimeout > 0 {
		p.waitSlice = min(maxWaitSlice, settings.ReadTimeout/3)
	}
	if p.waitSlice >= minWaitSlice {
		p.blocking = make(semaphore, size/4)
	}
	client.AddHook(resetOnClose{p})
	p.hasUnhooked.Store(client.PoolStats().TotalConns > 0)
	return p
}

// reserve returns the semaphore of which it has acquired a unit, or nil: for the first request of a wait, which does not
// stand in line, and if ctx ends. A later request waits until it may block, or until it is time to poll.
func (p *pool) reserve(ctx context.Context, isFirst bool) semaphore {
	select {
	case p.blocking <- struct{}{}:
		return p.blocking
	default:
	}
	if isFirst {
		return nil
	}
	pause := time.Duration(p.pollers.Add(1)) * pausePerPoller
	defer p.pollers.Add(-1)
	due := time.After(min(max(pause, minPollPause), maxPollPause))
	var polling semaphore
	for {
		select {
		case <-due:
			polling = p.polling
		case p.blocking <- struct{}{}:
			return p.blocking
		case polling <- struct{}{}:
			return polling
		case <-ctx.Done():
			return nil
		}
	}
}

// replaceUnhooked closes the idle connections, once, if the client had connections before it got the hook.
func (p *pool) replaceUnhooked(ctx context.Context) {
	p.replacing.Lock()
	defer p.replacing.Unlock()
	if !p.hasUnhooked.Swap(false) {
		return
	}
	for range p.client.PoolStats().IdleConns {
		connection := p.client.EphemeralConn()
		defer connection.Close()
		// The first command takes a connection out of the pool, even if the user may not run it.
		if err := connection.Ping(ctx).Err(); err != nil && mayHaveRun(err) {
			return
		}
	}
}

// resetOnClose sets SO_LINGER to 0. After a normal close the kernel goes on sending, so a request that timed out in a
// partition would run when the partition ends.
type resetOnClose struct{ keptAlive *pool }

func (resetOnClose) DialHook(dial redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		socket := connection
		if wrapper, ok := socket.(interface{ NetConn() net.Conn }); ok {
			socket = wrapper.NetConn()
		}
		if tcp, ok := socket.(interface{ SetLinger(int) error }); ok {
			_ = tcp.SetLinger(0) // fails only on a broken connection, which its first request reports
		}
		return connection, nil
	}
}

func (resetOnClose) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (resetOnClose) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}
