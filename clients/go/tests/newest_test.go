//go:build !oldest

package lockfence_test

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func init() {
	driverOptions = append(driverOptions,
		option{"cache", "a cache", func(s *setup) { s.ClientSideCacheConfig = &redis.ClientSideCacheConfig{MaxEntries: 100} }},
		option{"pipelining", "automatic pipelining", func(s *setup) {
			s.PipelinePoolSize = 2
			s.steps = append(s.steps, func(t *testing.T, client redis.UniversalClient) {
				pipeliner, err := client.AutoPipeline()
				must(t, err)
				must(t, pipeliner.Set(background, "pipelined", 1, 0).Err())
			})
		}},
	)
}

func TestWaitersGiveUpTogetherOnAServerThatNeverAnswers(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", freePort())})
	client.AddHook(hook(func(context.Context, redis.Cmder, redis.ProcessHook) error {
		time.Sleep(time.Second)
		return os.ErrDeadlineExceeded
	}))
	locks := locksOn(t, client, lockfence.TTL(30*time.Second))
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // for the release that follows an unanswered acquire
		began := time.Now()
		failures := make([]error, 100)
		var all sync.WaitGroup
		for i := range failures {
			all.Go(func() { _, failures[i] = locks.Acquire(background, "a") })
		}
		all.Wait()
		equal(t, time.Since(began).Truncate(10*time.Second), 30*time.Second)
		for _, err := range failures {
			failsWith(t, err, lockfence.ErrUnavailable, os.ErrDeadlineExceeded)
		}
	})
}

// A context does not say when its caller will hang up. In a backlog, the oldest waiter is the next to be cancelled.
func TestAfterAWaiterIsCancelledEarlyInItsTurnTheLatestGoesNext(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		limits []time.Duration // 0 for no deadline
		served string
	}{
		"no deadlines":    {[]time.Duration{0, 0, 0, 0, 0}, "[4 2 3]"},
		"equal limits":    {[]time.Duration{time.Hour, time.Hour, time.Hour, time.Hour, time.Hour}, "[4 2 3]"},
		"a hurried last":  {[]time.Duration{time.Hour, time.Hour, time.Hour, time.Hour, time.Minute}, "[3 2 4]"},
		"one without end": {[]time.Duration{time.Hour, time.Hour, time.Hour, 0, time.Hour}, "[3 2 4]"},
	} {
		t.Run(name, func(t *testing.T) {
			client := redis.NewClient(&redis.Options{})
			freedLater := decision{Grants: []any{7.0}, Frees: []int64{30_000}}
			server := &scripted{decision: freedLater, counts: map[string]int64{}, placeEnds: map[any]int64{}}
			client.AddHook(server)
			t.Cleanup(func() { client.Close() })
			synctest.Test(t, func(t *testing.T) {
				server.start = time.Now()
				equal(t, fmt.Sprint(serveAfterTwoHangUp(t, client, c.limits)), c.served)
			})
		})
	}
}

// serveAfterTwoHangUp cancels the first waiter, which never stood in line, and then the second, which stood there for long.
// It returns the order in which the others get the lock.
func serveAfterTwoHangUp(t *testing.T, client *redis.Client, limits []time.Duration) (served []int) {
	locks, err := lockfence.New(client)
	must(t, err)
	var hangUps []context.CancelFunc
	var all sync.WaitGroup
	turns := make(chan int, len(limits))
	for number, limit := range limits {
		ctx := background
		if limit > 0 {
			ctx = within(t, limit)
		}
		ctx, hangUp := context.WithCancel(ctx)
		hangUps = append(hangUps, hangUp)
		all.Go(func() {
			if lock, err := locks.Acquire(ctx, "a"); err == nil {
				turns <- number
				lock.Release(background)
			}
		})
		time.Sleep(time.Second)
	}
	for _, hangUp := range hangUps[:2] {
		hangUp()
		time.Sleep(time.Second)
	}
	all.Wait()
	time.Sleep(time.Minute) // for releases in the background
	close(turns)
	for number := range turns {
		served = append(served, number)
	}
	return served
}

// go-redis drops a cached value a few ms after any write, also after its own SET.
func TestAClientWithACacheReadsItsWritesThroughTheLock(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address, ClientSideCacheConfig: &redis.ClientSideCacheConfig{MaxEntries: 100}})
	lock := take(t, locksOn(t, client, anHour), "a")
	for i := range 20 {
		want := fmt.Sprint(i)
		must(t, lock.Write(background, "count", want, 0))
		equal(t, lock.Call(background, "GET", "count").Val(), any(want))
		equal(t, client.Get(redis.WithoutCache(background), "count").Val(), want)
		eventually(t, "the cache follows", func() bool { return client.Get(background, "count").Val() == want })
	}
	eventually(t, "no check is cached", func() bool { return s.calls("fence.check") >= 2 })
	s.do(t, "LOCK.BREAK", "a")
	awaitLoss(t, lock.Context(), lockfence.Broken)
}
