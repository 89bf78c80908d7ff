// Start this on several hosts at once: one runs the job, and the others skip it after a minute.
//
//	go run ./examples/nightlyjob 127.0.0.1:7379 JOB
//
// For Sentinel, replace the line that makes client with the login in DRIVERS.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const (
	// wait outlasts a pause or a failover.
	wait = time.Minute
	// hold outlasts the other hosts' waits.
	hold = 5 * time.Minute
	// ttl outlasts hold, so the lock stays even if the release fails.
	ttl = 6 * time.Minute
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: nightlyjob ADDRESS JOB")
	}
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	defer client.Close()
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}

	if err := run(context.Background(), locks, "{report}:"+os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, locks *lockfence.Lockfence, key string) error {
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	lock, err := locks.Acquire(waiting, "lock:"+key, lockfence.TTL(ttl), lockfence.HoldAtLeast(hold))
	if errors.Is(err, lockfence.ErrHeld) {
		fmt.Println("skipped:", err)
		return nil
	}
	if err != nil {
		return err
	}
	defer lock.Release(ctx)

	fmt.Println("running the job")
	time.Sleep(2 * time.Second) // your work
	return save(lock, key, "done")
}

// A write that has failed may have run. This one is safe to repeat, unlike an INCRBY.
func save(lock *lockfence.Lock, key, result string) error {
	deadline := time.Now().Add(wait)
	for {
		err := lock.Write(lock.Context(), key, result, 0)
		if !errors.Is(err, lockfence.ErrUnavailable) || time.Now().After(deadline) {
			return err
		}
		log.Print("not saved yet: ", err)
		time.Sleep(time.Second)
	}
}
