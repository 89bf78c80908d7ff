// A program that relies on what release 1.6.0 promised. Its argument is the address of a server.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func main() {
	ctx := context.Background()
	locks := must(lockfence.New(redis.NewClient(&redis.Options{Addr: os.Args[1]})))
	// Another database stands in for another server.
	store := redis.NewClient(&redis.Options{Addr: os.Args[1], DB: 1})
	data := must(lockfence.New(store))

	first := must(locks.Acquire(ctx, "a"))
	text := must[string](first.Detach(ctx))
	expect(first.Write(ctx, "n", 0, 0), lockfence.ErrReleased)
	expect(first.Release(ctx), nil)
	lock := must[*lockfence.Lock](locks.Resume(ctx, text, lockfence.MaxHold(time.Hour)))
	equal(lock.Token(), first.Token())

	options := []lockfence.FenceOption{lockfence.FenceExpiry(time.Hour)}
	fence := must[*lockfence.Fence](lock.Fence(ctx, data, options...))
	equal(store.TTL(ctx, "fence:a").Val() > time.Minute, true)
	expect(fence.Call(ctx, "GET", "n").Err(), redis.Nil)
	expect(fence.Write(ctx, "n", 1, time.Hour), nil)
	equal(must(fence.Transaction(ctx, []any{"INCR", "n"}))[0], any(int64(2)))

	// A second holder of the string releases the lock behind the back of the first.
	expect(must(locks.Resume(ctx, text)).Release(ctx), nil)
	_, err := locks.Resume(ctx, text)
	expect(err, lockfence.ErrLost)
	group := must(locks.AcquireAll(ctx, []string{"a", "b"}))
	later := must(group.Fence(ctx, data))
	expect(fence.Write(ctx, "n", "late", 0), lockfence.ErrFenced)
	equal(must(later.Call(ctx, "INCR", "n").Int()), 3)
	equal(store.Get(ctx, "n").Val(), "3")
	expect(group.Release(ctx), nil)
	fmt.Println("done")
}

func must[T any](value T, err error) T {
	expect(err, nil)
	return value
}

func expect(err, wanted error) {
	if !errors.Is(err, wanted) {
		panic(fmt.Sprintf("expected %v, got %v", wanted, err))
	}
}

func equal[T comparable](got, wanted T) {
	if got != wanted {
		panic(fmt.Sprintf("expected %v, got %v", wanted, got))
	}
}
