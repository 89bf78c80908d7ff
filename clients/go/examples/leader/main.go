// Start this several times: one process leads, and the next takes over when it ends or loses the lock.
//
//	go run ./examples/leader 127.0.0.1:7379 NAME
//
// For Sentinel, replace the line that makes client with the login in DRIVERS.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: leader ADDRESS NAME")
	}
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	defer client.Close()
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for {
		err := campaign(ctx, locks, os.Args[2])
		switch {
		case ctx.Err() != nil:
			return
		case errors.Is(err, lockfence.ErrLost):
			fmt.Println("stepped down")
		case errors.Is(err, lockfence.ErrUnavailable):
			log.Print("no election: ", err)
		default:
			log.Fatal(err)
		}
	}
}

// campaign waits for the lock, and leads until the lock is lost or ctx ends.
func campaign(ctx context.Context, locks *lockfence.Lockfence, name string) error {
	// The default TTL of 30 s outlasts a failover.
	term, err := locks.Acquire(ctx, "lock:{report}:leader", lockfence.Holder(name))
	if err != nil {
		return err
	}
	defer term.Release(ctx) // also after ctx has ended

	fmt.Println("leading")
	work := term.Context()
	for {
		// The server rejects this write once there is a new leader.
		err := term.Write(work, "{report}:leader:heartbeat", time.Now(), 0)
		if errors.Is(err, lockfence.ErrUnavailable) {
			// In a pause or a failover, a write fails although this process still leads.
			log.Print("no heartbeat: ", err)
		} else if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-work.Done():
			return context.Cause(work)
		case <-time.After(500 * time.Millisecond):
		}
	}
}
