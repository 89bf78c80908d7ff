package lockfence

import (
	"context"
	"errors"
	"os/exec"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// refusing answers each command as the server answers an acquire of a held lock.
type refusing struct{}

func (refusing) DialHook(next redis.DialHook) redis.DialHook { return next }

func (refusing) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (refusing) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(context.Context, redis.Cmder) error { return redis.Nil }
}

// A large burst takes longer to give up than a refusal counts.
func TestARefusedQuestionCountsForTheWaitersThatGiveUpLater(t *testing.T) {
	client := redis.NewClient(&redis.Options{})
	defer client.Close()
	client.AddHook(refusing{})
	locks, err := New(client)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	late := lastAnswer{at: time.Now().Add(-keep), pool: locks.server.single}
	if err := late.explain(ctx, "b"); !errors.Is(err, ErrUnavailable) {
		t.Fatalf("before the question: got %v", err)
	}
	// After a stall of the machine, the answer comes too late to count.
	for range 10 {
		locks.server.findOutage(ctx, "a", options{ttl: time.Minute})
		if err = late.explain(ctx, "b"); errors.Is(err, ErrHeld) {
			return
		}
	}
	t.Errorf("after the question: got %v", err)
}

// stalling is refusing, but its reply arrives just after this process has been stopped for a second.
type stalling struct{ refusing }

func (stalling) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, command redis.Cmder) error {
		if command.Name() != "lock.acquire" {
			return redis.Nil
		}
		if err := exec.Command("sh", "-c", "sleep 0.01; kill -STOP $PPID; sleep 1; kill -CONT $PPID").Run(); err != nil {
			return err
		}
		time.Sleep(20 * time.Millisecond)
		return redis.Nil
	}
}

func TestAStallOfThisProcessIsNoOutage(t *testing.T) {
	client := redis.NewClient(&redis.Options{})
	defer client.Close()
	client.AddHook(stalling{})
	locks, err := New(client)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	// A busy machine can also delay the reply while this process runs.
	for range 3 {
		if err = locks.server.findOutage(ctx, "a", options{ttl: time.Minute}); err == nil {
			return
		}
	}
	t.Errorf("got %v", err)
}
