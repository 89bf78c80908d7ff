package lockfence_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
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

// Before 9.22, go-redis's AddHook races with the client's commands. The race detector judges this test.
func TestTheFirstLockDoesNotRaceWithOtherCommands(t *testing.T) {
	t.Parallel()
	primary, replica := startShard(t)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{primary.address}, RouteRandomly: true})
	must(t, client.Ping(background).Err()) // its nodes are older than New
	locks := locksOn(t, client)

	busy, stop := context.WithCancel(within(t, patience))
	traffic := crowd(2, func(int) {
		for ; busy.Err() == nil; time.Sleep(time.Millisecond) {
			client.Get(background, "data")
		}
	})
	eventually(t, "both nodes are busy", func() bool { return primary.calls("get") > 0 && replica.calls("get") > 0 })
	lock := take(t, locks, "a")
	eventually(t, "the holder checks", func() bool { return primary.calls("fence.check")+replica.calls("fence.check") > 0 })
	must(t, lock.Release(background))
	stop()
	traffic.Wait()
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

func TestRequestsGoPastConnectionsToAFormerPrimary(t *testing.T) {
	const idle = 40
	former := startServer(t, "repl-diskless-sync-delay 0")
	primary := startReplica(t, former)
	var address atomic.Value
	address.Store(former.address)
	var holders []*lockfence.Lock
	var locks *lockfence.Lockfence
	for i := range 4 {
		client := redis.NewClient(&redis.Options{PoolSize: idle, Dialer: func(_ context.Context, network, _ string) (net.Conn, error) {
			return net.Dial(network, address.Load().(string))
		}})
		locks = locksOn(t, client, anHour)
		holders = append(holders, take(t, locks, fmt.Sprint(i)))
		fillPool(t, client, idle)
	}
	former.do(t, "FAILOVER")
	eventually(t, "the switch ends", func() bool { return strings.Contains(former.admin.Info(background).Val(), "no-failover") })
	address.Store(primary.address)

	must(t, holders[0].Renew(background))
	must(t, holders[1].Call(background, "INCR", "count").Err())
	_, err := holders[2].Transaction(background, []any{"INCR", "count"})
	must(t, err)
	equal(t, primary.do(t, "GET", "count"), "2")
	free, err := locks.TryAcquire(background, "free")
	must(t, err)
	must(t, free.Release(background))
}

func fillPool(t *testing.T, client *redis.Client, count int) {
	for range count {
		connection := client.Conn()
		defer connection.Close()
		must(t, connection.Ping(background).Err())
	}
}
