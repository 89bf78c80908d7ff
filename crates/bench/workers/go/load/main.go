// Many concurrent requests with the Go library; src/libraries/load.rs describes the input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func rate(locks *lockfence.Lockfence, name string, requests int, length time.Duration) float64 {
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
				lock, err := locks.Acquire(ctx, own)
				check(err)
				check(lock.Write(ctx, own+":data", "value", 0))
				check(lock.Release(ctx))
				turns.Add(1)
			}
		})
	}
	all.Wait()
	return float64(turns.Load()) / time.Since(began).Seconds()
}

func main() {
	settings := &redis.Options{Addr: "127.0.0.1:" + os.Args[2]}
	if driver := os.Args[1]; driver != "go-redis" {
		_, err := fmt.Sscanf(driver, "go-redis with a pool of %d", &settings.PoolSize)
		check(err)
	}
	locks, err := lockfence.New(redis.NewClient(settings))
	check(err)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var requests, roundMs int
		_, err := fmt.Sscan(lines.Text(), &name, &requests, &roundMs)
		check(err)
		fmt.Println(rate(locks, name, requests, time.Duration(roundMs)*time.Millisecond))
	}
}
