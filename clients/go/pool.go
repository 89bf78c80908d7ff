package lockfence

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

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

var errCrowded = notRun(fmt.Errorf("%w: earlier acquires of this process still wait for a connection: "+
	"if the server is healthy, raise PoolSize or acquire fewer locks at once", redis.ErrPoolTimeout))

// pool rations the connections of one go-redis pool. Blocked waiters get a quarter of them, and polls and checks another
// quarter. The rest is for renewals, releases, the application and batches, whose requests never block.
type pool struct {
	client    *redis.Client
	sentinels *sentinels // nil without Sentinel
	size      int
	blocking  semaphore
	polling   semaphore
	batching  semaphore // keeps batches that begin together from taking half each; nil allows no batches
	admitted  semaphore // of the requests of acquires that neither block nor poll
	pollers   atomic.Int64
	refused   atomic.Pointer[time.Time] // when the server last refused a waiter
	waitSlice time.Duration
	pipelines pipelines

	resetsAll    atomic.Bool                // no connection from before New is left to look for
	nodeHookOnce sync.Once                  // adds the nodeHook if the client is a node of a cluster
	questions    sharedQuestions            // of waiters that give up
	failedDial   atomic.Pointer[failedDial] // nil unless the latest dial failed

	passing  semaphore // of one renewal that passes a hanging request
	dropping sync.Mutex
	dropped  time.Time // when the idle connections were last closed
	spared   time.Time // when they last stayed, because no new connection worked
}

// semaphore is acquired by sending to it.
type semaphore chan struct{}

func (s semaphore) release() { <-s }

func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

func newPool(client *redis.Client) *pool {
	settings := client.Options()
	size := settings.PoolSize
	if settings.MaxActiveConns > 0 {
		size = min(size, settings.MaxActiveConns)
	}
	p := &pool{client: client, sentinels: sentinelsOf(client), size: size, polling: make(semaphore, max(size/4, 1)), waitSlice: maxWaitSlice}
	// go-redis serves requests in order, so each further acquire per connection would delay a renewal by a round trip.
	p.passing, p.admitted = make(semaphore, 1), make(semaphore, size)
	p.questions.open = map[subject]*question{}
	// At a lower MaxActiveConns, the application's commands would fail instead of waiting for a batch.
	if size == settings.PoolSize {
		p.batching = make(semaphore, max(size/2-1, 0))
	}
	if settings.ReadTimeout > 0 {
		p.waitSlice = min(maxWaitSlice, settings.ReadTimeout/3)
	}
	if p.waitSlice >= minWaitSlice {
		p.blocking = make(semaphore, size/4)
	}
	p.pipelines.attach(p)
	client.AddHook(p)
	p.resetOlderConnections()
	p.resetAfterOlderDials()
	return p
}

// A pool is its client's hook.

func (p *pool) DialHook(next redis.DialHook) redis.DialHook {
	return p.noteFailedDials(resetNewConnections(next))
}

func (p *pool) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return followSends(p.resetBeforeLogin(p.pipelines.share(next)))
}

func (*pool) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// admit acquires a unit of p.admitted. It waits no longer than go-redis would for a connection.
func (p *pool) admit(ctx context.Context) error {
	if p.admitted.tryAcquire() {
		return nil
	}
	select {
	case p.admitted <- struct{}{}:
		return nil
	case <-time.After(p.client.Options().PoolTimeout):
	case <-ctx.Done():
	}
	return errCrowded
}

func (p *pool) noteRefusal() {
	at := time.Now()
	p.refused.Store(&at)
}

func (p *pool) hasRefusedSince(moment time.Time) bool {
	at := p.refused.Load()
	return at != nil && at.After(moment)
}

// reserveFirst returns the semaphore of which it has acquired a unit, or nil if ctx ends first. The first request of a wait
// does not stand in line with the pollers.
func (p *pool) reserveFirst(ctx context.Context) semaphore {
	if p.blocking.tryAcquire() {
		return p.blocking
	}
	if p.admitted.tryAcquire() {
		return p.admitted
	}
	select {
	case p.admitted <- struct{}{}:
		return p.admitted
	case <-ctx.Done():
		return nil
	}
}

// reserve is for a later request, which waits until it may block, or until it is time to poll.
func (p *pool) reserve(ctx context.Context) (semaphore, error) {
	if p.blocking.tryAcquire() {
		return p.blocking, nil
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
			return p.blocking, nil
		case polling <- struct{}{}:
			return polling, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// canSpare reports whether a further request would leave a connection for the application.
func (p *pool) canSpare() bool { return p.unused() > 1 }

// unused returns how many further requests would get a connection without waiting.
func (p *pool) unused() int {
	stats := p.client.PoolStats()
	busy := int(stats.TotalConns) - int(stats.IdleConns) + int(stats.PendingRequests)
	return p.size - busy
}

// waitFor returns how long a request may block.
func (p *pool) waitFor(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(p.waitSlice, time.Until(deadline))
	}
	return p.waitSlice
}
