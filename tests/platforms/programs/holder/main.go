// Holder acquires a lock, and writes after a fault. Usage: holder lost|disconnected PORT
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

var ctx = context.Background()

func main() {
	locks, err := lockfence.New(connect())
	must(err)
	if os.Args[1] == "lost" {
		writeAfterLoss(locks)
	} else {
		writeAfterDisconnect(locks)
	}
}

func writeAfterLoss(locks *lockfence.Lockfence) {
	lock, err := locks.Acquire(ctx, "lock", lockfence.TTL(6*time.Second))
	must(err)
	must(lock.Write(ctx, "data", "in time", 0))
	<-lock.Context().Done()
	if errors.Is(lock.Write(ctx, "data", "late", 0), lockfence.ErrLost) {
		fmt.Println("rejected")
	}
}

func writeAfterDisconnect(locks *lockfence.Lockfence) {
	// With this TTL, no renewal replaces the connection first.
	lock, err := locks.Acquire(ctx, "lock", lockfence.TTL(time.Hour))
	must(err)
	must(connect().ClientKillByFilter(ctx, "TYPE", "normal").Err())
	fmt.Println("unavailable:", errors.Is(lock.Write(ctx, "first", "written", 0), lockfence.ErrUnavailable))
	fmt.Println("next write:", lock.Write(ctx, "second", "written", 0))
}

func connect() *redis.Client {
	return redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[2]})
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
