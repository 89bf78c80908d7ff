package lockfence

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/redis/go-redis/v9"
)

// A batch is several non-blocking requests at once. Each has a connection of the pool, unless a group needs more than the
// pool can spare. Its requests then share pipelines.

// batch holds the connections that its requests may use.
type batch struct {
	size        int
	reserved    []semaphore
	isPipelined bool
}

// reserveForGroup is reserveBatch for the locks of a group.
func (s *server) reserveForGroup(ctx context.Context, most int, nameAt func(int) string) batch {
	if most <= 1 {
		return batch{size: 1}
	}
	if p, err := s.poolOf(ctx, nameAt(0)); err == nil && most > p.shareOfGroup() {
		b := s.reservePipelines(ctx, min(most, largestPipeline), nameAt)
		if b.size > 1 {
			return b
		}
		b.end()
	}
	return s.reserveBatch(ctx, most, nameAt, (*pool).shareOfGroup)
}

// reservePipelines returns a batch that ends before the first lock whose pool cannot spare a pipeline.
func (s *server) reservePipelines(ctx context.Context, most int, nameAt func(int) string) batch {
	b := batch{isPipelined: true}
	for ; b.size < most; b.size++ {
		p, err := s.poolOf(ctx, nameAt(b.size))
		if err != nil || !p.pipelines.areUsable() {
			break
		}
		if !slices.Contains(b.reserved, p.batching) {
			if !p.batching.tryAcquire() {
				break
			}
			b.reserved = append(b.reserved, p.batching)
		}
	}
	return b
}

// reserveBatch returns a batch for as many of the locks as their pools can spare, from the first on. It never waits: the
// first request needs no reservation, since the caller would send it in any case.
func (s *server) reserveBatch(ctx context.Context, most int, nameAt func(int) string, share func(*pool) int) batch {
	var b batch
	spare := map[*pool]int{}
	for ; b.size < most; b.size++ {
		p, err := s.poolOf(ctx, nameAt(b.size))
		if err != nil {
			break
		}
		if _, isKnown := spare[p]; !isKnown {
			spare[p] = share(p)
		}
		if b.size > 0 {
			if spare[p] <= 0 || !p.batching.tryAcquire() {
				break
			}
			b.reserved = append(b.reserved, p.batching)
		}
		spare[p]--
	}
	b.size = max(b.size, 1)
	return b
}

// shareOfGroup is half of the unused connections, since one caller should not make others wait.
func (p *pool) shareOfGroup() int { return p.unused() / 2 }

// shareOfReaders is half of the pool, even if it is busy: each reader is a caller, and the releases of one batch would shrink
// the next. go-redis serves requests in order, so a renewal waits for at most one batch.
func (p *pool) shareOfReaders() int { return p.size / 2 }

func (b batch) end() {
	for _, reserved := range b.reserved {
		reserved.release()
	}
}

// run calls work for each request at once, and then ends the batch.
func (b batch) run(work func(int)) {
	defer b.end()
	concurrently(b.size, work)
}

// siblings are the requests of one batch. A server can refuse new connections while an open one works, for example after a
// change of password. A request that fails in this way is repeated alone, when its siblings have returned their connections.
type siblings struct {
	isPipelined bool
	sending     sync.RWMutex
	isHopeless  bool // a request has also failed alone; guarded by sending
}

type siblingsKey struct{}

func isInPipelinedBatch(ctx context.Context) bool {
	others, isInBatch := ctx.Value(siblingsKey{}).(*siblings)
	return isInBatch && others.isPipelined
}

// withSiblings returns the context for the batch's requests.
func (b batch) withSiblings(ctx context.Context) context.Context {
	if b.size == 1 {
		return ctx
	}
	return context.WithValue(ctx, siblingsKey{}, &siblings{isPipelined: b.isPipelined})
}

func (s *siblings) send(ctx context.Context, through *server, r request) *redis.Cmd {
	s.sending.RLock()
	first := through.send(ctx, r)
	s.sending.RUnlock()
	if !lackedConnection(first.Err()) {
		return first
	}
	s.sending.Lock()
	defer s.sending.Unlock()
	if s.isHopeless || ctx.Err() != nil {
		return first
	}
	second := through.send(ctx, r)
	s.isHopeless = lackedConnection(second.Err())
	if mayHaveRun(first.Err()) && (s.isHopeless || r.hidesEarlierRun(second)) {
		return first
	}
	return second
}

// lackedConnection tells a classified error that may only mean that a new connection was refused.
func lackedConnection(err error) bool {
	if code, _ := errorReply(err); code != "" {
		return code == "WRONGPASS" || code == "NOAUTH" || code == "ERR" && errors.Is(err, ErrNotRun) // maxclients
	}
	return errors.Is(err, ErrNotRun) || isFromNetwork(err) && !isTimeout(err)
}

// concurrently returns when all calls have. The first runs on the caller's goroutine.
func concurrently(count int, work func(int)) {
	var others []*task
	for i := 1; i < count; i++ {
		others = append(others, spawn(func() error {
			work(i)
			return nil
		}))
	}
	if count > 0 {
		work(0)
	}
	for _, other := range others {
		<-other.done
	}
}
