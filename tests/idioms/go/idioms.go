// The idioms on redsync and redislock, and their ports. program.py describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"lockfence.invalid/lockfence"
)

const wait = 2 * time.Second

var (
	library, side, idiom, form, port, seconds = os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]

	lines   = bufio.NewScanner(os.Stdin)
	errWork = errors.New("work failed")
)

type release func(context.Context) error

// acquire waits until ctx is done.
type acquire func(ctx context.Context, name string) (release, error)

func work() error {
	fmt.Println("working")
	if lines.Scan() && lines.Text() == "throw" {
		return errWork
	}
	return nil
}

func withRedsync(client *redis.Client, ttl time.Duration) acquire {
	locks := redsync.New(goredis.NewPool(client))
	return func(ctx context.Context, name string) (release, error) {
		mutex := locks.NewMutex(name, redsync.WithExpiry(ttl))
		unlock := func(ctx context.Context) error {
			_, err := mutex.UnlockContext(ctx)
			return err
		}
		return unlock, mutex.LockContext(ctx)
	}
}

func withRedislock(client *redis.Client, ttl time.Duration) acquire {
	retry := &redislock.Options{RetryStrategy: redislock.LinearBackoff(300 * time.Millisecond)}
	return func(ctx context.Context, name string) (release, error) {
		lock, err := redislock.Obtain(ctx, client, name, ttl, retry)
		return lock.Release, err
	}
}

func withLockfence(client *redis.Client, ttl time.Duration) acquire {
	forms := map[string][]lockfence.Option{"expiring": {lockfence.MaxHold(ttl)}, "marker": {lockfence.HoldAtLeast(ttl)}}
	locks, err := lockfence.New(client, lockfence.TTL(ttl))
	if err != nil {
		log.Fatal(err)
	}
	return func(ctx context.Context, name string) (release, error) {
		lock, err := locks.Acquire(ctx, name, forms[form]...)
		if err != nil {
			return nil, err
		}
		return lock.Release, nil
	}
}

// isBusy is what applications test for, including the deadline that the guide advises against.
func isBusy(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, redsync.ErrFailed)
}

// holding is what the idiom does once it has the lock.
func holding(ctx context.Context, unlock release) error {
	switch idiom {
	case "skip":
		return errors.Join(work(), unlock(ctx))
	case "ignore":
		defer func() { log.Println("released:", unlock(ctx)) }()
		return work()
	case "forget":
		if err := work(); err != nil {
			return err
		}
		return unlock(ctx)
	case "marker":
		if side == "new" {
			return errors.Join(unlock(ctx), work())
		}
		return work()
	}
	return fmt.Errorf("unknown idiom %s", idiom)
}

func outcome(lock acquire, name string) string {
	ctx, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	unlock, err := lock(ctx, name)
	if isBusy(err) {
		return "skipped"
	}
	if err == nil {
		err = holding(context.Background(), unlock)
	}
	switch {
	case err == nil:
		return "ran"
	case errors.Is(err, errWork):
		return "work failed"
	}
	return fmt.Sprintf("raised %q", err)
}

func main() {
	ttl, err := time.ParseDuration(seconds + "s")
	if err != nil {
		log.Fatal(err)
	}
	connect := withLockfence
	if side == "old" {
		connect = map[string]func(*redis.Client, time.Duration) acquire{"redsync": withRedsync, "redislock": withRedislock}[library]
	}
	lock := connect(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port}), ttl)
	fmt.Println("ready")
	for lines.Scan() {
		fmt.Println(outcome(lock, lines.Text()))
	}
}
