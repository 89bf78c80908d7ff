// The worker for Go's libraries; src/libraries/team.rs describes its input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

const ttl = 30 * time.Second

// acquire waits for a lock, and returns its release. With a retry of 0, the library uses its default.
type acquire func(ctx context.Context, name string, retry time.Duration) func(context.Context) error

var libraries = map[string]func(*redis.Client) acquire{
	"lockfence": func(client *redis.Client) acquire {
		locks := must(lockfence.New(client, lockfence.TTL(ttl)))
		return func(ctx context.Context, name string, _ time.Duration) func(context.Context) error {
			return must(locks.Acquire(ctx, name)).Release
		}
	},

	"redsync": func(client *redis.Client) acquire {
		locks := redsync.New(goredis.NewPool(client))
		return func(ctx context.Context, name string, retry time.Duration) func(context.Context) error {
			options := []redsync.Option{redsync.WithExpiry(ttl), redsync.WithTries(math.MaxInt)}
			if retry > 0 {
				options = append(options, redsync.WithRetryDelay(retry))
			}
			mutex := locks.NewMutex(name, options...)
			check(mutex.LockContext(ctx))
			return func(ctx context.Context) error {
				_, err := mutex.UnlockContext(ctx)
				return err
			}
		}
	},

	"redislock": func(client *redis.Client) acquire {
		locks := redislock.New(client)
		return func(ctx context.Context, name string, retry time.Duration) func(context.Context) error {
			if retry == 0 {
				retry = 100 * time.Millisecond // by default it does not wait; this is from its examples
			}
			return must(locks.Obtain(ctx, name, ttl, &redislock.Options{RetryStrategy: redislock.LinearBackoff(retry)})).Release
		}
	},
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func version(library string) string {
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if strings.Contains(module.Path, library) {
			return strings.TrimPrefix(module.Version, "v")
		}
	}
	panic("no module of " + library)
}

func round(take acquire, name string, retry, hold time.Duration, end time.Time) {
	// As in a service, the context can end. Libraries take a shortcut with one that cannot.
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(ttl))
	defer cancel()
	var grants int
	var longest time.Duration
	for asked := time.Now(); asked.Before(end); asked = time.Now() {
		release := take(ctx, name, retry)
		granted := time.Now()
		longest = max(longest, granted.Sub(asked))
		if granted.Before(end) {
			grants++
		}
		time.Sleep(hold)
		check(release(ctx))
	}
	fmt.Println(grants, longest.Seconds()*1000)
}

func main() {
	library, port := os.Args[1], os.Args[2]
	take := libraries[library](redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port}))
	fmt.Println(version(library))

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name, setting string
		var holdMs, roundMs, retryMs int
		must(fmt.Sscan(lines.Text(), &name, &holdMs, &roundMs, &setting))
		if setting != "default" {
			retryMs = must(strconv.Atoi(setting))
		}
		end := time.Now().Add(time.Duration(roundMs) * time.Millisecond)
		round(take, name, time.Duration(retryMs)*time.Millisecond, time.Duration(holdMs)*time.Millisecond, end)
	}
}
