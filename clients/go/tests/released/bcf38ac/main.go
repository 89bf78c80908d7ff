// A program that uses the observer, which release 1.9.0 added. Its argument is the address of a server.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

var _ = []lockfence.Outcome{lockfence.OutcomeCancelled, lockfence.OutcomeFailed}

type request struct{}

func main() {
	ctx := context.WithValue(context.Background(), request{}, 7)
	var events []lockfence.Event
	observer := lockfence.Observer(func(ctx context.Context, event lockfence.Event) {
		expect("the observer gets the caller's context", ctx.Value(request{}) == 7)
		events = append(events, event)
	})
	saw := func(phase lockfence.Phase, outcome lockfence.Outcome, cause error, names ...string) {
		expect("one event", len(events) == 1)
		event := events[0]
		expect(fmt.Sprint(phase, " ", outcome), event.Phase == phase && event.Outcome == outcome && errors.Is(event.Err, cause))
		expect("the names and the duration", slices.Equal(event.Names, names) && event.Duration > time.Duration(0))
		events = nil
	}
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	locks, err := lockfence.New(client, observer)
	expect("New", err == nil)

	group, err := locks.AcquireAll(ctx, []string{"b", "a"})
	expect("AcquireAll", err == nil)
	saw(lockfence.PhaseWait, lockfence.OutcomeGranted, nil, "a", "b")
	locks.TryAcquire(ctx, "a")
	saw(lockfence.PhaseWait, lockfence.OutcomeHeld, nil, "a")
	group.Release(ctx)
	saw(lockfence.PhaseHold, lockfence.OutcomeReleased, nil, "a", "b")

	lock, err := locks.Acquire(ctx, "a")
	expect("Acquire", err == nil)
	saw(lockfence.PhaseWait, lockfence.OutcomeGranted, nil, "a")
	detached, _ := lock.Detach(ctx)
	saw(lockfence.PhaseHold, lockfence.OutcomeDetached, nil, "a")
	lock, err = locks.Resume(ctx, detached)
	expect("Resume", err == nil)
	saw(lockfence.PhaseWait, lockfence.OutcomeGranted, nil, "a")
	expect("the break", client.Do(ctx, "LOCK.BREAK", "a").Err() == nil)
	lock.Release(ctx)
	saw(lockfence.PhaseHold, lockfence.OutcomeLost, lockfence.ErrLost, "a")
	fmt.Println("done")
}

func expect(what string, holds bool) {
	if !holds {
		log.Fatal("this does not hold: ", what)
	}
}
