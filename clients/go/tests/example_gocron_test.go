//go:build !oldest

package lockfence_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// cronLocker is a gocron.Locker: of all instances of a service, one runs each job.
type cronLocker struct{ locks *lockfence.Lockfence }

func (c cronLocker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	// The wait outlasts a pause or a failover. Without it, no instance would run a job that starts then.
	wait, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	// This outlasts the other instances' waits, so they skip the job. Keep it below the job's interval.
	const hold = 5 * time.Minute
	// With a longer TTL, the lock stays even if the release fails.
	lock, err := c.locks.Acquire(wait, "lock:job:"+job, lockfence.TTL(hold+time.Minute), lockfence.HoldAtLeast(hold))
	if err != nil {
		return nil, err
	}
	return cronLock{lock}, nil
}

type cronLock struct{ *lockfence.Lock }

func (l cronLock) Unlock(ctx context.Context) error { return l.Release(ctx) }

func Example_gocron() {
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDR")})
	defer client.Close()
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}

	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(cronLocker{locks}))
	if err != nil {
		log.Fatal(err)
	}
	events := make(chan string)
	_, err = scheduler.NewJob(
		gocron.DurationJob(time.Hour),
		gocron.NewTask(func() { events <- "ran the job" }),
		gocron.WithName("report"),
		gocron.WithStartAt(gocron.WithStartImmediately()),
		gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { events <- err.Error() })),
	)
	if err != nil {
		log.Fatal(err)
	}
	scheduler.Start()
	fmt.Println(<-events)
	if err := scheduler.Shutdown(); err != nil {
		log.Fatal(err)
	}

	// The lock stays taken after the job.
	_, err = locks.TryAcquire(context.Background(), "lock:job:report")
	fmt.Println(err)
	// Output:
	// ran the job
	// lockfence: another client holds the lock "lock:job:report"
}
