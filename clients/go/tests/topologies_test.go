package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// clusterEnabled allows a bus without TLS. Redis refuses that from 8.12 on, and older servers reject the setting.
var clusterEnabled = sync.OnceValue(func() string {
	var major, minor int
	printed, _ := exec.Command(serverProgram(), "--version").Output()
	fmt.Sscanf(string(printed), "Redis server v=%d.%d", &major, &minor)
	if major > 8 || major == 8 && minor >= 12 {
		return "cluster-enabled yes\ncluster-bus-port-protected-mode no"
	}
	return "cluster-enabled yes"
})

// startCluster gives all slots to the first node.
func startCluster(t *testing.T, count int) []*server {
	var nodes []*server
	firstBus := 0
	for i := range count {
		bus := freePort()
		node := startBare(t, withModule(), clusterEnabled(), fmt.Sprint("cluster-port ", bus),
			"cluster-announce-ip 127.0.0.1", "repl-diskless-sync-delay 0")
		node.do(t, "CLUSTER", "SET-CONFIG-EPOCH", i+1)
		if i == 0 {
			firstBus = bus
			node.do(t, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
		} else {
			node.do(t, "CLUSTER", "MEET", "127.0.0.1", nodes[0].port, firstBus)
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		eventually(t, "the cluster is up", func() bool {
			info := node.admin.ClusterInfo(background).Val()
			return strings.Contains(info, "cluster_state:ok") && strings.Contains(info, fmt.Sprint("cluster_known_nodes:", count))
		})
	}
	return nodes
}

func startShard(t *testing.T) (primary, replica *server) {
	nodes := startCluster(t, 2)
	primary, replica = nodes[0], nodes[1]
	replica.do(t, "CLUSTER", "REPLICATE", primary.do(t, "CLUSTER", "MYID"))
	eventually(t, "the primary knows its replica", func() bool {
		//lint:ignore SA1019 go-redis routes by this command, which hides a replica that has got no write yet
		slots := primary.admin.ClusterSlots(background).Val()
		primary.do(t, "SET", "traffic", 1)
		return len(slots) == 1 && len(slots[0].Nodes) == 2
	})
	return primary, replica
}

func startReplica(t *testing.T, primary *server) *server {
	replica := startBare(t, withModule(), fmt.Sprint("replicaof 127.0.0.1 ", primary.port))
	primary.do(t, "SET", replica.address, 1)
	eventually(t, "the replica is connected", func() bool { return replica.admin.Exists(background, replica.address).Val() == 1 })
	return replica
}

// followsFailover has a holder and a waiter, kills the primary, and promotes its replica.
func followsFailover(t *testing.T, primary, replica *server, connect func() redis.UniversalClient, promote func()) {
	holder := take(t, locksOn(t, connect(), anHour), "{a}")
	waiter := queueFor(t, locksOn(t, connect()), "{a}")
	primary.await(t, "{a}", "waiters", 1)
	eventually(t, "the replica has the lock", func() bool { return len(replica.admin.Keys(background, "{a}").Val()) == 1 })
	primary.kill()
	promote()
	replica.await(t, "{a}", "waiters", 1)
	eventually(t, "the holder follows", func() bool { return holder.Renew(background) == nil })
	_, err := holder.Transaction(background, []any{"INCR", "{a}:count"})
	must(t, err)
	must(t, holder.Release(background))
	must(t, waiter().Call(background, "INCR", "{a}:count").Err())
	equal(t, replica.do(t, "GET", "{a}:count"), "2")
}

func TestSentinelFailover(t *testing.T) {
	longOnEachDriver(t)
	primary := startServer(t, syncFromDisk)
	replica := startReplica(t, primary)
	// Without a replica of its own, the new primary would pause locking.
	startReplica(t, primary).do(t, "CONFIG", "SET", "replica-priority", 0)
	sentinel := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", primary.port))
	connect := func() redis.UniversalClient {
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "main", SentinelAddrs: []string{sentinel.address}})
	}
	eventually(t, "Sentinel knows the replicas", func() bool {
		return strings.Count(fmt.Sprint(sentinel.do(t, "SENTINEL", "REPLICAS", "main")), "master-link-status:ok") == 2
	})
	followsFailover(t, primary, replica, connect, func() {
		eventually(t, "the failover begins", func() bool { return sentinel.admin.Do(background, "SENTINEL", "FAILOVER", "main").Err() == nil })
	})
}

// A host that vanishes takes a primary and its sentinel along. go-redis alone would dial that sentinel a thousand times.
func TestLocksLeaveASilentSentinel(t *testing.T) {
	former, primary := startServer(t), startBare(t, withModule())
	silent := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", former.port))
	other := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", primary.port))
	var isCut atomic.Bool
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "main", SentinelAddrs: []string{silent.address, other.address}, PoolSize: 1000,
		Dialer: func(ctx context.Context, network, address string) (net.Conn, error) {
			// Until the cut, the client can choose only the first sentinel.
			if isCut.Load() == (address == silent.address || address == former.address) {
				select {
				case <-ctx.Done():
				case <-t.Context().Done():
				}
				return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
			}
			return net.Dial(network, address)
		},
	})
	locks := locksOn(t, client)
	must(t, take(t, locks, "first use").Release(background))
	fillPool(t, client, 20)
	isCut.Store(true)
	for _, s := range []*server{former, silent} {
		s.pause()
		defer s.resume()
	}
	take(t, locks, "a")
	equal(t, primary.count("a", "holders"), 1)
}

// go-redis wraps the sentinel's null, which must not pass for the server's.
func TestASentinelThatForgetsThePrimaryIsAnOutage(t *testing.T) {
	primary := startServer(t)
	sentinel := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", primary.port))
	settings := &redis.FailoverOptions{MasterName: "main", SentinelAddrs: []string{sentinel.address}, DialerRetries: 1}
	locks := locksOn(t, redis.NewFailoverClient(settings), anHour)
	lock := take(t, locks, "a")
	sentinel.do(t, "SENTINEL", "REMOVE", "main")
	primary.do(t, "CLIENT", "KILL", "TYPE", "normal")

	_, err := locks.TryAcquire(background, "free")
	failsWith(t, err, lockfence.ErrUnavailable)
	mentions(t, err, "MasterName")
	err = lock.Call(background, "GET", "data").Err()
	failsWith(t, err, lockfence.ErrUnavailable)
	equal(t, errors.Is(err, redis.Nil), false)
	failsWith(t, lock.Release(background), lockfence.ErrUnavailable)

	sentinel.do(t, "SENTINEL", "MONITOR", "main", "127.0.0.1", primary.port, 1)
	primary.await(t, "a", "holders", 0)
}

func TestClusterFailover(t *testing.T) {
	longOnEachDriver(t)
	t.Parallel()
	nodes := startCluster(t, 2)
	primary, replica := nodes[0], nodes[1]
	replica.do(t, "CLUSTER", "REPLICATE", primary.do(t, "CLUSTER", "MYID"))
	connect := func() redis.UniversalClient {
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{primary.address, replica.address}})
	}
	followsFailover(t, primary, replica, connect, func() { replica.do(t, "CLUSTER", "FAILOVER", "TAKEOVER") })
}

// migrate moves a key. Its slot follows when the result is called.
func migrate(t *testing.T, key string, from, to *server) (end func()) {
	slot, target := from.do(t, "CLUSTER", "KEYSLOT", key), to.do(t, "CLUSTER", "MYID")
	to.do(t, "CLUSTER", "SETSLOT", slot, "IMPORTING", from.do(t, "CLUSTER", "MYID"))
	from.do(t, "CLUSTER", "SETSLOT", slot, "MIGRATING", target)
	from.do(t, "MIGRATE", "127.0.0.1", to.port, key, 0, patience.Milliseconds())
	return func() {
		to.do(t, "CLUSTER", "SETSLOT", slot, "NODE", target)
		from.do(t, "CLUSTER", "SETSLOT", slot, "NODE", target)
	}
}

func TestAWriteFollowsAMovedSlot(t *testing.T) {
	longOnEachDriver(t)
	t.Parallel()
	nodes := startCluster(t, 2)
	from, to := nodes[0], nodes[1]
	locks := locksOn(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{from.address}}))
	lock := take(t, locks, "{a}")
	endMigration := migrate(t, "{a}", from, to)
	must(t, lock.Renew(background))
	endMigration()

	must(t, lock.Write(background, "{a}:data", 1, 0))
	equal(t, to.do(t, "GET", "{a}:data"), "1")
	err := lock.Write(background, "{b}:data", 1, 0)
	mentions(t, err, "slot")
	failsWith(t, err)
	_, err = locks.TryAcquire(background, "{a}")
	failsWith(t, err, lockfence.ErrHeld)
}

func TestAClientOfOneServerIsToldOfACluster(t *testing.T) {
	t.Parallel()
	_, err := startCluster(t, 2)[1].locks(t).Acquire(within(t, patience), "a")
	failsWith(t, err)
	mentions(t, err, "NewClusterClient")
	equal(t, redis.HasErrorPrefix(err, "MOVED "), true)
}

// go-redis alone would dial the former primary for an hour.
func TestLocksLeaveASilentPrimaryOfACluster(t *testing.T) {
	t.Parallel()
	primary, replica := startShard(t)
	var isSilent atomic.Bool
	var silentDials atomic.Int64
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		if address == primary.address && isSilent.Load() {
			silentDials.Add(1)
			<-t.Context().Done()
		}
		return net.Dial(network, address)
	}
	// Each client asks the nodes for the slots in a random order.
	var holders []*lockfence.Lock
	for i := range 6 {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{primary.address}, Dialer: dial, DialTimeout: time.Hour})
		if i%2 == 0 {
			must(t, client.Ping(background).Err()) // its nodes are older than New
		}
		holders = append(holders, take(t, locksOn(t, client, anHour), fmt.Sprint("{a}", i)))
	}
	eventually(t, "the replica has the locks", func() bool { return len(replica.admin.Keys(background, "{a}*").Val()) == len(holders) })
	isSilent.Store(true)
	primary.kill()
	eventually(t, "the holders dial", func() bool { return silentDials.Load() >= int64(len(holders)) })
	replica.do(t, "CLUSTER", "FAILOVER", "TAKEOVER")
	for _, holder := range holders {
		eventually(t, "the holder follows", func() bool { return holder.Renew(within(t, time.Second)) == nil })
		must(t, holder.Call(background, "INCR", "{a}:count").Err())
	}
	equal(t, replica.do(t, "GET", "{a}:count"), "6")
}
