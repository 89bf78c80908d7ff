package lockfence

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"
)

const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = 500 * time.Millisecond

	leastLag      = 20 * time.Millisecond
	mostLagRounds = 8
)

// task is work that its caller can stop waiting for. go-redis does not end a read when a context is cancelled.
type task struct {
	done chan struct{}
	err  error // valid once done is closed
}

// start saves the goroutine if ctx can never end.
func start(ctx context.Context, work func() error) *task {
	if ctx.Done() != nil {
		return spawn(work)
	}
	t := &task{done: make(chan struct{})}
	t.run(work)
	return t
}

func spawn(work func() error) *task {
	t := &task{done: make(chan struct{})}
	go func() {
		growStack()
		t.run(work)
	}()
	return t
}

// spawnSmall is for work that mostly waits for its turn. A burst has 100,000 such goroutines, and few of them call go-redis.
func spawnSmall(work func() error) *task {
	t := &task{done: make(chan struct{})}
	go t.run(work)
	return t
}

// growStack makes room for a call of go-redis while the stack is still empty. Growing it in the middle of that call copies
// every frame, which takes a tenth of a lock's time.
//
//go:noinline
func growStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}

func (t *task) run(work func() error) {
	t.err = work()
	close(t.done)
}

func (t *task) isDone() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// await reports whether the task is done before ctx.
func (t *task) await(ctx context.Context) bool {
	select {
	case <-t.done:
		return true
	case <-ctx.Done():
		return t.isDone()
	}
}

func (t *task) awaitFor(limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return t.await(ctx)
}

// awaitReply reports whether done is closed within the limit. While this process is far behind with its goroutines, as in a
// burst of waiters, a reply can lie unread, so such time does not count.
func awaitReply(done <-chan struct{}, limit time.Duration) bool {
	for range mostLagRounds {
		select {
		case <-done:
			return true
		case <-time.After(limit):
		}
		if !isLagging() {
			break
		}
	}
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// isLagging lets the goroutines run that are ready.
func isLagging() bool {
	began := time.Now()
	runtime.Gosched()
	return time.Since(began) >= leastLag
}

// backoff gives the pauses between retries. Its zero value begins with the shortest.
type backoff time.Duration

func (b *backoff) next() time.Duration {
	pause := min(max(2*time.Duration(*b), minBackoff), maxBackoff)
	*b = backoff(pause)
	return pause/2 + rand.N(pause/2)
}

func (b *backoff) sleep(ctx context.Context) { sleep(ctx, b.next()) }

func sleep(ctx context.Context, pause time.Duration) {
	select {
	case <-time.After(pause):
	case <-ctx.Done():
	}
}
