// A program that relies on what release 1.2.0 promised. Its argument is the address of a server without replicas.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func expect(what string, holds bool) {
	if !holds {
		log.Fatal("this does not hold: ", what)
	}
}

func main() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	locks, err := lockfence.New(client)
	expect("New", err == nil)
	lock, err := locks.Acquire(ctx, "a")
	expect("Acquire", err == nil)

	expect("a read of a missing key", errors.Is(lock.Call(ctx, "GET", "count").Err(), redis.Nil))
	var writes sync.WaitGroup
	for range 30 {
		writes.Go(func() { expect("a write among many", lock.Call(ctx, "INCR", "count").Err() == nil) })
	}
	writes.Wait()
	expect("a read through the fence", lock.Call(ctx, "GET", "count").Val() == "30")

	expect("the setting", client.ConfigSet(ctx, "lockfence.replica-wait-ms", "15000").Err() == nil)
	expect("a write in a pause did not run", errors.Is(lock.Write(ctx, "count", 0, 0), lockfence.ErrNotRun))
	expect("a wait that ends in a pause says so", namesPause(ctx, locks))
	fmt.Println("done")
}

// namesPause tries again, because a wait that has ended gives a slow server little time to explain.
func namesPause(ctx context.Context, locks *lockfence.Lockfence) bool {
	for range 100 {
		wait, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		_, err := locks.Acquire(wait, "free")
		cancel()
		if errors.Is(err, lockfence.ErrHeld) && strings.Contains(err.Error(), "replica") {
			return true
		}
	}
	return false
}
