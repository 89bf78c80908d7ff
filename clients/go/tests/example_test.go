package lockfence_test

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

func Example() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDR")})
	defer client.Close()
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}

	wait, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	lock, err := locks.Acquire(wait, "lock:{acct:42}")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println(lock.Write(ctx, "{acct:42}:balance", 250, 0))

	// An administrator takes the lock away.
	client.Do(ctx, "LOCK.BREAK", "lock:{acct:42}")
	<-lock.Context().Done()
	fmt.Println(context.Cause(lock.Context()))
	err = lock.Write(ctx, "{acct:42}:balance", 0, 0)
	fmt.Println("fenced:", errors.Is(err, lockfence.ErrFenced))
	// Output:
	// <nil>
	// lockfence: lock "lock:{acct:42}" is lost: the server no longer has its lease: it expired or was broken, or the server restarted or failed over
	// fenced: true
}

func ExampleLockfence_AcquireAll() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDR")})
	defer client.Close()
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}

	both, err := locks.AcquireAll(ctx, []string{"lock:{bank}:a", "lock:{bank}:b"})
	if err != nil {
		log.Fatal(err)
	}
	defer both.Release(ctx)
	fmt.Println(both.Transaction(ctx, []any{"DECRBY", "{bank}:a", 30}, []any{"INCRBY", "{bank}:b", 30}))
	// Output: [-30 30] <nil>
}
