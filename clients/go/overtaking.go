package lockfence

import (
	"context"
	"time"
)

// stepKey marks the context of a step's request. Only supervise knows how long its lease can wait for a new connection.
type stepKey struct{}

// patience is how long one request may hold up the next.
func (r *renewal) patience() time.Duration { return max(r.ttl/4, overdue) }

// supervise sends the request of a step. If the request hangs, it is overtaken: another goroutine takes the further steps.
func (r *renewal) supervise(request func(context.Context) error) (isOvertaken bool, err error) {
	sent := time.Now()
	open, finish := context.WithCancel(r.ctx)
	defer finish()
	overtaking := time.AfterFunc(r.patience(), func() { r.overtake(open, sent) })
	err = request(context.WithValue(r.ctx, stepKey{}, true))
	isOvertaken = !overtaking.Stop()
	// With a short ReadTimeout, one timeout means little until the lease falls behind.
	if metSilence(err) && (time.Since(sent) >= overdue || time.Since(r.lastRenewed()) >= r.ttl/3) {
		r.server.dropIdle(r.ctx, r.name, sent).awaitFor(min(r.server.grace(), r.ttl/20, r.timeLeft()/4))
	}
	return isOvertaken, err
}

// overtake takes the next step, as soon as that could be faster than a request that lasts until open ends.
func (r *renewal) overtake(open context.Context, sent time.Time) {
	for ; open.Err() == nil; sleep(open, searchInterval) {
		pool, err := r.server.poolOf(open, r.name)
		if err == nil && pool.canSpare() && r.clearWay(open, pool, sent) && r.pass(open, pool) {
			return
		}
	}
	r.schedule()
}

// clearWay reports whether the next request can expect a connection that works.
func (r *renewal) clearWay(open context.Context, pool *pool, sent time.Time) bool {
	// If it is a dial that hangs, the idle connections may be the only ones that work.
	if stats := pool.client.PoolStats(); stats.PendingRequests > 0 && stats.IdleConns > 0 {
		return true
	}
	dropping := r.server.dropIdle(open, r.name, sent)
	return dropping.await(open) && dropping.err == nil
}

// pass renews beside the open request, and reports whether it has begun to. The leases of a pool take turns: if the server
// holds up all writes, a second request for each lease would take the application's connections.
func (r *renewal) pass(open context.Context, pool *pool) bool {
	select {
	case pool.passing <- struct{}{}:
		defer pool.passing.release()
		if !pool.canSpare() {
			return false // earlier turns have taken the spare connections
		}
		turn, cancel := context.WithTimeout(open, r.patience()) // this request can hang as well
		defer cancel()
		spawn(func() error {
			r.renewAndSchedule()
			return nil
		}).await(turn)
		return true
	case <-open.Done():
		return false
	}
}

func (r *renewal) timeLeft() time.Duration {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.untilDeadline()
}

func (r *renewal) lastRenewed() time.Time {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.renewed.at
}
