package lockfence

import (
	"context"
	"sync"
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
func (s *server) reserveBatch(ctx context.Context, most int, nameAt func(int) string) batch {
	var b batch
	spare := map[*pool]int{}
	for ; b.size < most; b.size++ {
		p, err := s.poolOf(ctx, nameAt(b.size))
		if err != nil {
			break
		}
		if _, isKnown := spare[p]; !isKnown {
			spare[p] = p.unused() / 2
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

func (b batch) end() {
	for _, reserved := range b.reserved {
		reserved.release()
	}
}

// run calls work for each request at once, waits for all of them, and ends the batch.
func (b batch) run(work func(int)) {
	defer b.end()
	var others sync.WaitGroup
	for i := 1; i < b.size; i++ {
		others.Add(1)
		go func() {
			defer others.Done()
			growStack()
			work(i)
		}()
	}
	work(0)
	others.Wait()
}
