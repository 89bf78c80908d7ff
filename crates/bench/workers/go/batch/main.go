// Many locks at once with lockfence or redislock; src/libraries/batch.rs describes the input and output.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const ttl = 30 * time.Second

type held interface {
	Release(context.Context) error
}

// acquire takes what one holder needs in a round of that kind.
type acquire func(ctx context.Context, kind, name string, count int) (held, error)

func ours(client *redis.Client) acquire {
	locks, err := lockfence.New(client)
	check(err)
	return func(ctx context.Context, kind, name string, count int) (held, error) {
		switch kind {
		case "readers":
			return locks.Acquire(ctx, name, lockfence.Shared())
		case "semaphore":
			return locks.Acquire(ctx, name, lockfence.Limit(count))
		case "group":
			return locks.AcquireAll(ctx, numbered(name, count))
		}
		return locks.Acquire(ctx, name)
	}
}

func peer(client *redis.Client) acquire {
	locks := redislock.New(client)
	return func(ctx context.Context, kind, name string, count int) (held, error) {
		if kind == "group" {
			return locks.ObtainMulti(ctx, numbered(name, count), ttl, nil)
		}
		return locks.Obtain(ctx, name, ttl, nil)
	}
}

func numbered(name string, count int) []string {
	names := make([]string, count)
	for number := range names {
		names[number] = fmt.Sprint(name, ":", number)
	}
	return names
}

func holders(kind, name string, count int) []string {
	switch kind {
	case "group":
		return []string{name}
	case "locks":
		return numbered(name, count)
	}
	return slices.Repeat([]string{name}, count)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// together runs the calls concurrently, and returns the seconds until the last one has returned.
func together(calls int, call func(index int) error) float64 {
	var all sync.WaitGroup
	began := time.Now()
	for index := range calls {
		all.Go(func() { check(call(index)) })
	}
	all.Wait()
	return time.Since(began).Seconds()
}

func round(take acquire, kind, name string, count int) {
	// As in a service, the context can end.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	names := holders(kind, name, count)
	locks := make([]held, len(names))
	acquiring := together(len(locks), func(index int) (err error) {
		locks[index], err = take(ctx, kind, names[index], count)
		return err
	})
	releasing := together(len(locks), func(index int) error { return locks[index].Release(ctx) })
	fmt.Println(acquiring, releasing)
}

func stream(take acquire, name string, count int, gap, hold, wait time.Duration) {
	var admitted atomic.Int64
	waits := make([]time.Duration, count)
	together(count, func(index int) error {
		time.Sleep(time.Duration(index) * gap)
		ctx, cancel := context.WithTimeout(context.Background(), wait)
		defer cancel()
		asked := time.Now()
		lock, err := take(ctx, "readers", name, count)
		waits[index] = time.Since(asked)
		if errors.Is(err, lockfence.ErrHeld) {
			return nil
		}
		check(err)
		admitted.Add(1)
		time.Sleep(hold)
		return lock.Release(context.WithoutCancel(ctx))
	})
	fmt.Println(admitted.Load(), slices.Max(waits).Seconds())
}

func main() {
	connect := ours
	if os.Args[1] == "redislock" {
		connect = peer
	}
	take := connect(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[2]}))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name, kind string
		var count int
		words := strings.NewReader(lines.Text())
		_, err := fmt.Fscan(words, &name, &kind, &count)
		check(err)
		if kind != "stream" {
			round(take, kind, name, count)
			continue
		}
		var gap, hold, wait time.Duration
		_, err = fmt.Fscan(words, &gap, &hold, &wait)
		check(err)
		stream(take, name, count, gap*time.Millisecond, hold*time.Millisecond, wait*time.Millisecond)
	}
}
