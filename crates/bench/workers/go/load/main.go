// Many concurrent requests with lockfence or redislock; src/libraries/load.rs describes the input and output.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const ttl = 30 * time.Second

// cycle acquires a lock, reads and writes its data, and releases the lock.
type cycle func(ctx context.Context, name string, reads, writes int)

func ours(client *redis.Client) cycle {
	locks, err := lockfence.New(client)
	check(err)
	return func(ctx context.Context, name string, reads, writes int) {
		lock, err := locks.Acquire(ctx, name)
		check(err)
		for range reads {
			checkRead(lock.Call(ctx, "GET", name+":data").Err())
		}
		for range writes {
			check(lock.Write(ctx, name+":data", "value", 0))
		}
		check(lock.Release(ctx))
	}
}

func peer(client *redis.Client) cycle {
	locks := redislock.New(client)
	return func(ctx context.Context, name string, reads, writes int) {
		lock, err := locks.Obtain(ctx, name, ttl, nil)
		check(err)
		for range reads {
			checkRead(client.Get(ctx, name+":data").Err())
		}
		for range writes {
			check(client.Set(ctx, name+":data", "value", 0).Err())
		}
		check(lock.Release(ctx))
	}
}

func connect(driver, port string) cycle {
	settings := &redis.Options{Addr: "127.0.0.1:" + port}
	if driver == "redislock" {
		return peer(redis.NewClient(settings))
	}
	if driver != "go-redis" {
		_, err := fmt.Sscanf(driver, "go-redis with a pool of %d", &settings.PoolSize)
		check(err)
	}
	return ours(redis.NewClient(settings))
}

// checkRead accepts a missing key, because the first read precedes the first write.
func checkRead(err error) {
	if !errors.Is(err, redis.Nil) {
		check(err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func round(run cycle, name string, requests, reads, writes int, length time.Duration) {
	// As in a service, the context can end.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var turns atomic.Int64
	var all sync.WaitGroup
	began := time.Now()
	for number := range requests {
		own := fmt.Sprint(name, ":", number)
		all.Go(func() {
			for time.Since(began) < length {
				run(ctx, own, reads, writes)
				turns.Add(1)
			}
		})
	}
	all.Wait()
	fmt.Println(turns.Load(), time.Since(began).Seconds())
}

func main() {
	run := connect(os.Args[1], os.Args[2])
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var requests, roundMs, reads, writes int
		_, err := fmt.Sscan(lines.Text(), &name, &requests, &roundMs, &reads, &writes)
		check(err)
		round(run, name, requests, reads, writes, time.Duration(roundMs)*time.Millisecond)
	}
}
