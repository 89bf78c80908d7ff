package lockfence_test

import (
	"fmt"
	"runtime"
	"testing"
	"weak"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// Programs that come from redsync often call New for each lock.
func TestEachNewKeepsTheConnectionsOfItsClient(t *testing.T) {
	single := startServer(t)
	node := startCluster(t, 1)[0]
	for s, client := range map[*server]redis.UniversalClient{
		single: redis.NewClient(&redis.Options{Addr: single.address}),
		node:   redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{node.address}}),
	} {
		must(t, take(t, locksOn(t, client), "a").Release(background))
		s.do(t, "CONFIG", "RESETSTAT")
		for range 10 {
			runtime.GC()
			must(t, take(t, locksOn(t, client), "a").Release(background))
		}
		equal(t, [2]int{s.calls("lock.acquire"), s.calls("ping")}, [2]int{10, 0})
	}
}

func TestWaitersOfSeveralLockfencesShareAQuarterOfThePool(t *testing.T) {
	const poolSize = 4
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: poolSize})
	holder := take(t, s.locks(t), "a")
	var waiters []func() *lockfence.Lock
	for place := range poolSize {
		waiters = append(waiters, queueFor(t, locksOn(t, client), "a"))
		s.await(t, "a", "waiters", int64(place+1))
	}
	var blocked int
	fmt.Sscan(s.admin.InfoMap(background, "clients").Item("Clients", "blocked_clients"), &blocked)
	equal(t, blocked <= poolSize/4, true)
	for _, waiter := range waiters {
		must(t, holder.Release(background))
		holder = waiter()
	}
}

func TestAClosedClientIsCollected(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	locks, err := lockfence.New(client)
	must(t, err)
	lock, err := locks.Acquire(background, "a")
	must(t, err)
	must(t, lock.Release(background))
	must(t, client.Close())
	closed := weak.Make(client)
	eventually(t, "the client is collected", func() bool {
		runtime.GC()
		return closed.Value() == nil
	})
}
