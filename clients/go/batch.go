package lockfence

import (
	"context"
	"errors"
	"sync"

	"github.com/redis/go-redis/v9"
)

// A batch is several non-blocking requests at once, each on a connection of the pool. It is not a pipeline, because a
// pipeline skips the client's ProcessHook. If only that hook added a key prefix, a pipeline would take other locks.

// batch holds the connections that its requests may use.
type batch struct {
	size     int
	reserved []semaphore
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
	sending    sync.RWMutex
	isHopeless bool // a request has also failed alone; guarded by sending
}

type siblingsKey struct{}

// withSiblings returns the context for the batch's requests.
func (b batch) withSiblings(ctx context.Context) context.Context {
	if b.size == 1 {
		return ctx
	}
	return context.WithValue(ctx, siblingsKey{}, new(siblings))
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
