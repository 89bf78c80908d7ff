package lockfence_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// hook is a user's hook around single commands.
type hook func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error

func (h hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error { return h(ctx, command, next) }
}

func (hook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func TestAHookMayWrapErrors(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if err := next(ctx, command); err != nil {
			return fmt.Errorf("request 7: %w", err)
		}
		return nil
	}))
	locks := locksOn(t, client)
	free, err := locks.Info(background, "a")
	must(t, err)
	equal(t, free, nil)

	lock := take(t, locks, "a")
	_, err = locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
	s.do(t, "LOCK.BREAK", "a")
	_, err = lock.Transaction(background, []any{"INCR", "count"})
	failsWith(t, err, lockfence.ErrFenced)
}

func TestAHookPrefixesARepeatedRequestOnce(t *testing.T) {
	s, w := startServer(t), new(wire)
	client := redis.NewClient(&redis.Options{Addr: s.address, Dialer: w.dial})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if words := command.Args(); strings.HasPrefix(command.Name(), "lock.") {
			words[1] = fmt.Sprint("app:", words[1])
		}
		return next(ctx, command)
	}))
	locks := locksOn(t, client, anHour)
	take(t, locks, "a")
	w.loseReplyTo("LOCK.ACQUIRE")
	_, err := locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
}
