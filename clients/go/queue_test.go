package lockfence

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

func TestAWaitForOneLockTooManyIsRefusedAtOnce(t *testing.T) {
	client := redis.NewClient(&redis.Options{})
	client.Close() // a request would fail with another error
	locks, err := New(client)
	if err != nil {
		t.Fatal(err)
	}
	locks.server.reached.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for i := range mostQueues {
		if _, _, err := locks.queues.join(ctx, strconv.Itoa(i), mode{}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := locks.Acquire(ctx, "a"); !errors.Is(err, ErrNotRun) || ctx.Err() != nil {
		t.Errorf("a further lock: got %v", err)
	}
	if _, _, err := locks.queues.join(ctx, "0", mode{}); err != nil {
		t.Errorf("a further waiter for the same lock: got %v", err)
	}
}
