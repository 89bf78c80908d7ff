package lockfence_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const inLine = 50 * time.Millisecond

var modesButShared = map[string][]lockfence.Option{"exclusive": nil, "semaphore": {lockfence.Limit(3)}}

// waitedLog notes the acquires that have WAITED. If isOld, it refuses them as module 2.0.0 does.
type waitedLog struct {
	isOld  bool
	mutex  sync.Mutex
	owners []string
	times  []int64
}

func (w *waitedLog) process(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	words := command.Args()
	if !slices.Contains(words, any("WAITED")) {
		return next(ctx, command)
	}
	w.mutex.Lock()
	w.owners, w.times = append(w.owners, words[2].(string)), append(w.times, numberAfter("WAITED", words))
	w.mutex.Unlock()
	if w.isOld {
		return errorReply("ERR WAITED needs SHARED")
	}
	return next(ctx, command)
}

// serveALine lets four waiters through, of which the last three have stood in the local queue.
func serveALine(t *testing.T, s *server, locks *lockfence.Lockfence, mode []lockfence.Option) {
	holder := take(t, s.locks(t), "a")
	waiters, _ := lineUp(t, locks, 4, mode...)
	s.await(t, "a", "waiters", 1)
	time.Sleep(inLine)
	must(t, holder.Release(background))
	releaseEach(t, waiters)
}

func TestEachOwnerReportsItsTimeInTheLocalQueueOnce(t *testing.T) {
	for name, mode := range modesButShared {
		t.Run(name, func(t *testing.T) {
			s, log := startServer(t), new(waitedLog)
			serveALine(t, s, hookedLocks(t, redis.Options{Addr: s.address}, "before New", log.process), mode)
			equal(t, len(log.owners) >= 3, true) // an invitation has an owner of its own
			equal(t, len(slices.Compact(slices.Sorted(slices.Values(log.owners)))), len(log.owners))
			equal(t, slices.Min(log.times) >= inLine.Milliseconds(), true)
		})
	}
}

func TestARepeatedRequestHasNoWaited(t *testing.T) {
	s, log := startServer(t), new(waitedLog)
	locks := hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 1}, "before New", log.process) // its waiters poll
	holder := take(t, s.locks(t), "a")
	waiters, _ := lineUp(t, locks, 2)
	time.Sleep(inLine)
	must(t, holder.Release(background))
	_, err := waiters[0]()
	must(t, err)
	before := s.calls("lock.acquire")
	eventually(t, "the second waiter asks again", func() bool { return s.calls("lock.acquire") > before+2 })
	releaseEach(t, waiters)
	equal(t, len(log.owners), 1)
}

func TestAQueueStopsSendingWaitedToAModuleThatRefusesIt(t *testing.T) {
	s, log := startServer(t), &waitedLog{isOld: true}
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", log.process)
	serveALine(t, s, locks, nil)
	equal(t, len(log.owners), 1)

	// The next queue tries again, because the server may have been upgraded.
	serveALine(t, s, locks, modesButShared["semaphore"])
	equal(t, len(log.owners) > 1, true)
}
