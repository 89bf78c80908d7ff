package lockfence_test

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// relay is a hook that holds back the replies to some commands, so that a test can count round trips without a clock.
type relay struct {
	mutex    sync.Mutex
	commands []string
	held     []chan error
}

// relayed returns locks whose first use is behind them.
func relayed(t *testing.T, s *server, poolSize int) (*lockfence.Lockfence, *relay) {
	return relayedWith(t, &redis.Options{Addr: s.address, PoolSize: poolSize}, poolSize/2)
}

func relayedWith(t *testing.T, settings *redis.Options, connections int) (*lockfence.Lockfence, *relay) {
	r, client := new(relay), redis.NewClient(settings)
	client.AddHook(hook(r.process))
	locks := locksOn(t, client, anHour)
	fillPool(t, client, connections)
	must(t, take(t, locks, "first use").Release(background))
	t.Cleanup(func() { r.hold() })
	return locks, r
}

func (r *relay) process(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	if command.Name() == "fence.check" {
		return nil // a background check would take a connection, and so shrink a batch
	}
	err := next(ctx, command)
	verdict := make(chan error, 1)
	r.mutex.Lock()
	// A request that can queue belongs to the head.
	if slices.Contains(r.commands, command.Name()) && !slices.Contains(command.Args(), any("KEEP")) && !isLastQuestion(command) {
		r.held = append(r.held, verdict)
	} else {
		verdict <- nil
	}
	r.mutex.Unlock()
	if failure := <-verdict; failure != nil {
		return failure
	}
	return err
}

// isLastQuestion tells the request of a wait that has given up, by its short lease. Without a reply, the wait reports an outage.
func isLastQuestion(command redis.Cmder) bool {
	return command.Name() == "lock.acquire" && command.Args()[3] == int64(4000)
}

// hold passes on the replies that are held, and from now on holds the replies to these commands.
func (r *relay) hold(commands ...string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for _, verdict := range r.held {
		verdict <- nil
	}
	r.commands, r.held = commands, nil
}

// await waits until exactly so many replies are held.
func (r *relay) await(t *testing.T, count int) {
	t.Helper()
	var held int
	becomes(func() bool {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		held = len(r.held)
		return held >= count
	})
	equal(t, held, count)
}

// pass expects round trips with so many requests each.
func (r *relay) pass(t *testing.T, sizes ...int) {
	t.Helper()
	for _, size := range sizes {
		r.await(t, size)
		r.hold(r.commands...)
	}
}

// lose replaces one of the held replies with an error.
func (r *relay) lose(failure error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.held[0] <- failure
	r.held = r.held[1:]
}
