// A program that uses the names that release 1.1.0 added. Its argument is a server's address.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

var (
	_ = []lockfence.Held{new(lockfence.Lock), new(lockfence.Group)}
	_ = func(ctx context.Context, conn *pgx.Conn, tx pgx.Tx, lock lockfence.Held) error {
		return errors.Join(lockfence.CreateTablePgx(ctx, conn), lockfence.FencePgx(ctx, lock, tx))
	}

	errOpen = errors.New("the breaker is open")
)

// refused marks the context of a request that the breaker refuses.
type refused struct{}

type breaker struct{}

func (breaker) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		if ctx.Value(refused{}) != nil {
			return errOpen
		}
		return next(ctx, command)
	}
}

func (breaker) DialHook(next redis.DialHook) redis.DialHook { return next }

func (breaker) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func expect(what string, holds bool) {
	if !holds {
		log.Fatal("this does not hold: ", what)
	}
}

func main() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	client.AddHook(breaker{})
	locks, err := lockfence.New(client)
	expect("New", err == nil)
	lock, err := locks.Acquire(ctx, "a")
	expect("Acquire", err == nil)

	err = lock.Write(context.WithValue(ctx, refused{}, true), "data", 1, 0)
	expect("a hook sees the caller's values", errors.Is(err, errOpen))
	expect("a refusal did not run", errors.Is(err, lockfence.ErrNotRun) && errors.Is(err, lockfence.ErrUnavailable))

	expect("the break", client.Do(ctx, "LOCK.BREAK", "a").Err() == nil)
	err = lock.Write(ctx, "data", 2, 0)
	expect("a rejected write is a loss", errors.Is(err, lockfence.ErrFenced) && errors.Is(err, lockfence.ErrLost))
	fmt.Println("done")
}
