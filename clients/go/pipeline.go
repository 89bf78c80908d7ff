package lockfence

import (
	"context"
	"errors"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// Many concurrent lock commands share a pipeline. They join it in the client's innermost hook, so each has passed the user's
// hooks as a single command, with its own context. The pipeline passes no hook, or a key prefix could be added twice.

const (
	// leastCrowd is how many lock commands go alone at once. A pipeline saves work, but can cost a round trip for its confirmation.
	leastCrowd = 8
	// largestPipeline bounds the time for which a pipeline keeps its connection.
	largestPipeline = 128
	// laneTime is how long a pipeline waits for an earlier one to end. Those may hang on connections that are silent.
	laneTime = 100 * time.Millisecond
)

var warnOfPipelinePool = sync.OnceFunc(func() {
	warn("lockfence: with this go-redis, lock commands share no pipelines, so large groups are slower", "version", redis.Version())
})

// pipelines are those of one pool.
type pipelines struct {
	send     redis.ProcessPipelineHook // go-redis's own
	driver   uintptr                   // the code of go-redis's own ProcessHook
	pool     *pool
	lanes    semaphore // of the pipelines that await their replies
	slowLane semaphore // instead of lanes while the pool is full, so that commands gather here and not in the pool's queue

	open        atomic.Int32 // counts the commands under way that may share a pipeline
	isInnermost atomic.Bool  // whether the latest of them had no further hook to pass
	isDenied    atomic.Bool  // the user lacks the permission to confirm

	mutex   sync.Mutex
	forming *pipeline // nil unless one accepts commands
}

// attach finds go-redis's own functions, which the last hook of a copy of the client gets as its next ones.
func (s *pipelines) attach(p *pool) {
	s.pool, s.lanes, s.slowLane = p, make(semaphore, p.size/2), make(semaphore, 1)
	settings := p.client.Options()
	copied := p.client.WithTimeout(settings.ReadTimeout)
	copied.Options().WriteTimeout = settings.WriteTimeout
	if !leavePipelinePool(copied, settings) {
		go warnOfPipelinePool()
		return // no hook counts as the innermost, so each command goes alone
	}
	copied.AddHook(p)
	copied.AddHook(lastHook{s})
}

// leavePipelinePool makes a client's pipelines use its main pool, whose connections this library counts, resets and drops.
// It reports whether this go-redis allows that.
func leavePipelinePool(client, settings any) (ok bool) {
	if _, hasOwnPool := reflect.TypeOf(settings).Elem().FieldByName("PipelinePoolSize"); !hasOwnPool {
		return true
	}
	defer func() { ok = recover() == nil }() // reflect panics if the name has changed
	unexportedField(client, "pipelinePool").SetZero()
	return true
}

// lastHook keeps the first functions that it is given. Later ones are for transactions, and for the login of a connection.
type lastHook struct{ *pipelines }

func (lastHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h lastHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	if h.driver == 0 {
		h.driver = codeOf(next)
	}
	return next
}

func (h lastHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	if h.send == nil {
		h.send = next
	}
	return next
}

func codeOf(hook redis.ProcessHook) uintptr { return reflect.ValueOf(hook).Pointer() }

// areUsable is false if the pool allows no batches, or if a pipeline would skip a hook that was added after New or could not
// be confirmed.
func (s *pipelines) areUsable() bool {
	return cap(s.pool.batching) > 0 && s.isInnermost.Load() && !s.isDenied.Load()
}

// share is a hook.
func (s *pipelines) share(next redis.ProcessHook) redis.ProcessHook {
	code := codeOf(next)
	return func(ctx context.Context, command redis.Cmder) error {
		own, isOwn := command.(*unrepeated)
		if !isOwn || own.sharing == alone {
			return next(ctx, command)
		}
		isInnermost, others := code == s.driver, int(s.open.Add(1)-1)
		defer s.open.Add(-1)
		s.isInnermost.Store(isInnermost)
		isWanted := own.sharing == always || others >= min(leastCrowd, cap(s.lanes))
		if !isWanted || !isInnermost || !s.areUsable() || ctx.Err() != nil {
			return next(ctx, command)
		}
		return s.process(ctx, own, next)
	}
}

// process returns only when the command can no longer be sent, so that a later release is final.
func (s *pipelines) process(ctx context.Context, command *unrepeated, sendAlone redis.ProcessHook) error {
	m := &member{original: command}
	p, isFirst := s.join(ctx, m)
	if isFirst {
		leaveLane := s.awaitLane(ctx)
		s.gather(p)
		if len(p.members) == 1 {
			defer leaveLane()
			defer p.interrupt()
			return sendAlone(ctx, command)
		}
		spawn(func() error {
			p.run(s, leaveLane)
			return nil
		})
	}
	if p.await(ctx, p.answered); m.wasInterrupted() {
		return sendAlone(ctx, command)
	}
	if m.receipt != nil {
		if p.await(ctx, p.confirmed); errors.Is(m.doubt, errOfOneMember) {
			m.doubt = s.confirm(ctx, m) // or a circuit breaker would count that one failure for each member
		}
		if m.doubt != nil {
			return m.doubt
		}
	}
	command.SetVal(m.Val())
	return m.Err()
}

// join adds a member to the pipeline that is forming. Its first member must send it.
func (s *pipelines) join(ctx context.Context, m *member) (p *pipeline, isFirst bool) {
	m.prepare(ctx)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if isFirst = s.forming == nil; isFirst {
		s.forming = newPipeline(ctx)
	}
	p = s.forming
	if p.members = append(p.members, m); len(p.members) == largestPipeline {
		s.forming = nil
	}
	return p, isFirst
}

func (s *pipelines) awaitLane(ctx context.Context) (leave func()) {
	lane := s.lanes
	if s.pool.unused() <= 0 {
		lane = s.slowLane
	}
	if lane.tryAcquire() {
		return lane.release
	}
	select {
	case lane <- struct{}{}:
		return lane.release
	case <-time.After(laneTime):
	case <-ctx.Done():
	}
	return func() {}
}

// gather closes a pipeline once the goroutines that are ready to run no longer join it.
func (s *pipelines) gather(p *pipeline) {
	for size, isGrowing := 0, true; isGrowing; {
		runtime.Gosched()
		size, isGrowing = s.closeUnlessGrown(p, size)
	}
}

func (s *pipelines) closeUnlessGrown(p *pipeline, former int) (size int, isOpen bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.forming == p && len(p.members) == former {
		s.forming = nil
	}
	return len(p.members), s.forming == p
}
