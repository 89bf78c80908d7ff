package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// After a diskless sync, a replica can get no changes for a second, which would begin a pause.
const syncFromDisk = "repl-diskless-sync no"

// startWaitingPrimary has one replica, so a pause lasts until that replica is back.
func startWaitingPrimary(t *testing.T) (primary, replica *server) {
	primary = startServer(t, syncFromDisk)
	replica = startReplica(t, primary)
	waitForReplicas(t, primary)
	return primary, replica
}

func waitForReplicas(t *testing.T, primary *server) {
	primary.do(t, "CONFIG", "SET", "lockfence.replica-wait-ms", 15_000)
	awaitState(t, primary, "ok")
	eventually(t, "the replica counts", func() bool { return primary.info("lockfence", "lockfence_replicas_counted") == 1 })
}

func awaitState(t *testing.T, primary *server, state string) {
	t.Helper()
	eventually(t, "the state is "+state, func() bool {
		return strings.Contains(primary.admin.Info(background, "lockfence").Val(), "replica_wait_state:"+state)
	})
}

func TestATransactionIsConfirmedByTheReplicas(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	group, err := primary.locks(t, anHour).AcquireAll(background, []string{"a", "b"})
	must(t, err)
	defer group.Release(background)
	replies, err := group.Transaction(background, []any{"INCR", "count"}, []any{"GET", "missing"})
	must(t, err)
	equal(t, fmt.Sprint(replies), "[1 <nil>]")
	equal(t, replica.do(t, "GET", "count"), "1")
	replies, err = group.Transaction(background)
	must(t, err)
	equal(t, len(replies), 0)
}

func TestOnlyOKConfirmsATransaction(t *testing.T) {
	primary, _ := startWaitingPrimary(t)
	for _, reply := range []any{"QUEUED", int64(1), nil, []any{"OK"}} {
		client := redis.NewClient(&redis.Options{Addr: primary.address})
		client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			if !slices.Contains(command.Args(), "CONFIRM") {
				return next(ctx, command)
			}
			command.(interface{ SetVal(any) }).SetVal(reply)
			return nil
		}))
		_, err := take(t, locksOn(t, client, anHour), fmt.Sprint(reply)).Transaction(background, []any{"INCR", "count"})
		isInDoubt(t, err)
	}
}

func TestATransactionIsConfirmedAlthoughItsSlotHasMovedSince(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 2)
	for _, node := range nodes {
		node.do(t, "CONFIG", "SET", "lockfence.replica-wait-ms", 15_000, "cluster-allow-replica-migration", "no")
		node.do(t, "ACL", "SETUSER", "worker", "on", ">secret", "+@all", "~lock:{acct:*}")
		awaitState(t, node, "ok")
	}
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[0].address}, Username: "worker", Password: "secret"})
	moves := make(chan func(), 1)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if slices.Contains(command.Args(), "CONFIRM") && len(moves) > 0 {
			(<-moves)()
		}
		return next(ctx, command)
	}))
	locks := locksOn(t, client, anHour)
	one, other := take(t, locks, "lock:{acct:1}"), take(t, locks, "lock:{acct:2}")
	var endMigration func()
	commit := func(lock *lockfence.Lock, move func()) error {
		moves <- move
		_, err := lock.Transaction(background)
		equal(t, len(moves), 0)
		return err
	}
	must(t, commit(one, func() { endMigration = migrate(t, one.Name(), nodes[0], nodes[1]) }))
	endMigration()
	must(t, commit(other, func() { migrate(t, other.Name(), nodes[0], nodes[1])() }))
	// The second node keeps one slot, and then none.
	must(t, commit(one, func() { migrate(t, one.Name(), nodes[1], nodes[0])() }))
	isInDoubt(t, commit(other, func() { migrate(t, other.Name(), nodes[1], nodes[0])() }))
}

func TestAWriteThatNoReplicaConfirmsIsInDoubtAndRunsOnce(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	for _, timeout := range []time.Duration{0, 500 * time.Millisecond} {
		name := fmt.Sprint(timeout)
		lock := take(t, locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, ReadTimeout: timeout}), anHour), name)
		for _, write := range []func() error{
			func() error { return lock.Call(background, "INCR", name+":count").Err() },
			func() error { _, err := lock.Transaction(background, []any{"INCR", name + ":count"}); return err },
		} {
			awaitState(t, primary, "ok")
			replica.pause()
			isInDoubt(t, write())
			awaitState(t, primary, "paused")
			failsWith(t, write(), lockfence.ErrUnavailable, lockfence.ErrNotRun)
			replica.resume()
		}
		equal(t, primary.do(t, "GET", name+":count"), "2")
		must(t, lock.Err())
		awaitState(t, primary, "ok")
	}
}

func TestAWriteThatTheModuleCallsUnconfirmedKeepsItsConnection(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	client := redis.NewClient(&redis.Options{Addr: primary.address, ReadTimeout: patience, PoolSize: 1})
	lock := take(t, locksOn(t, client, anHour), "a")
	connection := client.ClientID(background).Val()
	replica.pause()
	isUnconfirmed(t, lock.Call(background, "INCR", "count").Err())
	equal(t, primary.do(t, "GET", "count"), "1")
	equal(t, client.ClientID(background).Val(), connection)
	must(t, lock.Err())
}

func TestHoldersAndWaitersOutlastAPause(t *testing.T) {
	long(t)
	primary, replica := startWaitingPrimary(t)
	holder := take(t, primary.locks(t), "a", lockfence.TTL(14*time.Second))
	var waiters []func() *lockfence.Lock
	for place, timeout := range []time.Duration{500 * time.Millisecond, 0} {
		waiters = append(waiters, queueFor(t, locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, ReadTimeout: timeout})), "a"))
		primary.await(t, "a", "waiters", int64(place+1))
	}
	replica.pause()
	unconfirmed := queueFor(t, primary.locks(t, anHour), "free")
	awaitState(t, primary, "paused")
	_, err := primary.locks(t).TryAcquire(background, "b")
	failsWith(t, err, lockfence.ErrUnavailable)
	time.Sleep(5 * time.Second) // longer than KEEP, and than the time until the renewal
	replica.resume()
	unconfirmed()
	equal(t, primary.count("free", "grants"), 1)
	eventually(t, "the holder renews", func() bool { return primary.count("a", "ttl-ms") > 11_000 })
	for _, waiter := range waiters {
		must(t, holder.Release(background))
		holder = waiter()
	}
}

func TestATryThatNoReplicaConfirmsLeavesNoLock(t *testing.T) {
	primary, replica := startWaitingPrimary(t)
	replica.pause()
	_, err := primary.locks(t, anHour).TryAcquire(background, "a")
	isUnconfirmed(t, err)
	equal(t, primary.count("a", "grants"), 1)
	primary.await(t, "a", "holders", 0)
}

func TestAWaitThatEndsInAPauseIsAnOutageAndNamesTheReplica(t *testing.T) {
	single, replicaOfSingle := startWaitingPrimary(t)
	node, replicaOfNode := startShard(t)
	waitForReplicas(t, node)
	for _, shard := range []struct{ primary, replica *server }{{single, replicaOfSingle}, {node, replicaOfNode}} {
		primary := shard.primary
		settings := &redis.UniversalOptions{Addrs: []string{primary.address}, IsClusterMode: primary == node}
		locks := locksOn(t, redis.NewUniversalClient(settings), anHour)
		take(t, locks, "{a}held")
		giveUp := func(name string, options ...lockfence.Option) func() error {
			ctx, cancel := context.WithCancel(background)
			result := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, name, options...) })
			primary.await(t, name, "waiters", 1)
			return func() error {
				cancel()
				_, err := result()
				return err
			}
		}
		mentions(t, giveUp("{a}held")(), "another client holds")

		shard.replica.kill()
		awaitState(t, primary, "paused")
		var behindHead, ofGroup error
		var failures []error
		var seen *recorder
		// A waiter that gives up waits only briefly for the reason, so a try with a stall of the machine does not count.
		eventually(t, "each error names the replica", func() bool {
			head := giveUp("{a}free")
			seen = new(recorder)
			_, behindHead = locks.Acquire(within(t, 100*time.Millisecond), "{a}free", seen.option())
			cancelled := giveUp("{a}read", lockfence.Shared(), seen.option())()
			_, ofGroup = locks.AcquireAll(within(t, 100*time.Millisecond), []string{"{a}free", "{a}other"})
			failures = []error{behindHead, head(), cancelled, ofGroup}
			primary.await(t, "{a}free", "waiters", 0)
			primary.await(t, "{a}read", "waiters", 0)
			return strings.Count(errors.Join(failures...).Error(), "replica "+shard.replica.address) == len(failures)
		})
		equal(t, seen.expect(t, "wait [{a}free] failed", "wait [{a}read] cancelled")[0].Err, behindHead)
		failsWith(t, behindHead, lockfence.ErrUnavailable, context.DeadlineExceeded)
		failsWith(t, ofGroup, lockfence.ErrUnavailable, context.DeadlineExceeded)
		for _, err := range failures {
			failsWith(t, err, lockfence.ErrUnavailable)
			equal(t, strings.Contains(err.Error(), "another client"), false)
		}
		equal(t, primary.info("lockfence", "lockfence_fenced_total"), 0)
	}
}

func TestAWaitThatEndsJustBeforeAPauseIsAnOutage(t *testing.T) {
	for _, poolSize := range []int{20, 1} {
		t.Run(fmt.Sprint("pool of ", poolSize), func(t *testing.T) { endWaitJustBeforeAPause(t, poolSize) })
	}
}

func endWaitJustBeforeAPause(t *testing.T, poolSize int) {
	primary, replica := startWaitingPrimary(t)
	rival := primary.locks(t, anHour)
	// After a stall of the machine, the reason comes too late, so that try does not count.
	var err error
	for try := 0; try < 5 && !errors.Is(err, lockfence.ErrUnavailable); try++ {
		awaitState(t, primary, "ok")
		name := fmt.Sprint("a", try)
		client := redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: poolSize})
		requests := countQueueing(client)
		locks := locksOn(t, client, anHour)
		replica.pause()
		var hasFailed atomic.Bool
		go func() {
			rival.TryAcquire(background, name)
			hasFailed.Store(true)
		}()
		eventually(t, "the rival has asked", func() bool { return primary.count(name, "grants") > 0 || hasFailed.Load() })
		err = timeOutWhen(t, locks, name, func() bool { return requests.Load() > 1 })
		eventually(t, "the rival's grant is not confirmed", hasFailed.Load)
		replica.resume()
	}
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
}

// distantPort leads to a server, and delays the bytes of each direction.
func distantPort(t *testing.T, s *server, delay time.Duration) int {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	carry := func(from, to net.Conn) {
		defer to.Close()
		bytes := make([]byte, 1<<16)
		for count, err := from.Read(bytes); err == nil; count, err = from.Read(bytes) {
			time.Sleep(delay)
			to.Write(bytes[:count])
		}
	}
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			far, err := net.Dial("tcp", s.address)
			if err != nil {
				near.Close()
				continue
			}
			go carry(near, far)
			go carry(far, near)
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}

func TestManyLocksAreKeptWithADistantReplica(t *testing.T) {
	long(t)
	const distance = time.Millisecond
	primary := startServer(t, syncFromDisk)
	startBare(t, withModule(), fmt.Sprint("replicaof 127.0.0.1 ", distantPort(t, primary, distance)))
	waitForReplicas(t, primary)
	locks := primary.locks(t)
	held, failures := make([]*lockfence.Lock, 1500), make([]error, 1500)
	crowd(10, func(worker int) {
		for i := worker; i < len(held); i += 10 {
			held[i], failures[i] = locks.Acquire(background, fmt.Sprint(i))
		}
	}).Wait()
	must(t, errors.Join(failures...))

	for _, lock := range held {
		eventually(t, "the lease is renewed", func() bool {
			info, _ := locks.Info(background, lock.Name())
			return info != nil && info.HeldFor+info.TTL > 35*time.Second
		})
	}
	replies := primary.info("lockfence", "lockfence_replies_held_total")
	equal(t, replies <= primary.calls("lock.acquire")+primary.calls("lock.extend"), true) // no check has waited
	equal(t, primary.calls("fence.check") > len(held), true)
	began := time.Now()
	must(t, held[0].Renew(background))
	equal(t, time.Since(began) > 2*distance, true)
	for _, lock := range held {
		must(t, lock.Release(background))
	}
}

// startDistantReplicas returns a primary that waits for two replicas, and one of them. Its tests make much load, so they run alone.
func startDistantReplicas(t *testing.T, wait time.Duration) (primary, replica *server) {
	primary = startBare(t, withModule(), syncFromDisk, fmt.Sprint("lockfence.replica-wait-ms ", wait.Milliseconds()))
	for range 2 {
		replica = startBare(t, withModule(), fmt.Sprint("replicaof 127.0.0.1 ", distantPort(t, primary, time.Millisecond)))
	}
	eventually(t, "the replicas count", func() bool { return primary.info("lockfence", "lockfence_replicas_counted") == 2 })
	return primary, replica
}

// Each connection renews 100 locks, as with 2,000 locks and the default pool of two cores. With the race detector, those
// 2,000 would need more processor time than a busy machine gives this process.
func TestManyLocksOutlastAPause(t *testing.T) {
	long(t)
	const pause, ttl = 6 * time.Second, 20 * time.Second // each lock's renewal is due in the pause
	primary, replica := startDistantReplicas(t, pause)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 4}), lockfence.TTL(ttl))
	held, failures := make([]*lockfence.Lock, 400), make([]error, 400)
	crowd(20, func(worker int) {
		for i := worker; i < len(held); i += 20 {
			held[i], failures[i] = locks.Acquire(background, fmt.Sprint(i))
		}
	}).Wait()
	must(t, errors.Join(failures...))

	replica.kill()
	awaitState(t, primary, "paused")
	awaitState(t, primary, "ok")
	resumed := time.Now()
	equal(t, strings.Contains(primary.admin.Info(background, "errorstats").Val(), "NOREPLICAS"), true)
	for _, lock := range held {
		eventually(t, "the lease is renewed after the pause", func() bool {
			must(t, lock.Err())
			return primary.count(lock.Name(), "ttl-ms") > (ttl - pause/2 - time.Since(resumed)).Milliseconds()
		})
	}
	crowd(len(held), func(i int) { failures[i] = held[i].Release(background) }).Wait()
	must(t, errors.Join(failures...))
}

// One connection would need longer for this batch than the lease has left. But no request waits beyond PoolTimeout.
func TestABatchOfWritesCostsNoOtherLock(t *testing.T) {
	long(t)
	const ttl = 12 * time.Second
	primary, _ := startDistantReplicas(t, 15*time.Second)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 1, PoolTimeout: ttl / 3}))
	leader, batch := take(t, locks, "leader", lockfence.TTL(ttl)), take(t, locks, "batch")
	failures := make([]error, 6000)
	crowd(len(failures), func(i int) { failures[i] = batch.Call(background, "INCR", "count").Err() }).Wait()

	written, inDoubt := 0, 0
	for _, err := range failures {
		if err == nil {
			written++
			continue
		}
		failsWith(t, err, lockfence.ErrUnavailable)
		if !errors.Is(err, lockfence.ErrNotRun) {
			inDoubt++ // on a busy machine, a replica can lag
		}
	}
	count, _ := primary.admin.Get(background, "count").Int()
	equal(t, written > 0 && written <= count && count <= written+inDoubt, true)
	eventually(t, "the leader renews", func() bool {
		must(t, leader.Err())
		return leader.Renew(background) == nil
	})
}

// The former primary does not know that it was replaced, and the client still has a connection to it.
func TestAReadThroughTheFenceNeverSeesAFormerPrimary(t *testing.T) {
	former, primary := startWaitingPrimary(t)
	var address atomic.Value
	address.Store(former.address)
	client := redis.NewClient(&redis.Options{Dialer: func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, address.Load().(string))
	}})
	lock := take(t, locksOn(t, client, anHour), "a")
	must(t, lock.Write(background, "balance", 10, 0))
	primary.do(t, "REPLICAOF", "NO", "ONE")
	primary.do(t, "FENCE.WRITE", "a", lock.Token(), "balance", 20)

	equal(t, client.Get(background, "balance").Val(), "10")
	failsWith(t, lock.Call(background, "GET", "balance").Err(), lockfence.ErrUnavailable)

	address.Store(primary.address)
	former.kill()
	eventually(t, "the holder follows", func() bool { return lock.Renew(background) == nil })
	equal(t, lock.Call(background, "GET", "balance").Val(), "20")
}

func TestAClientThatReadsFromReplicasConfirmsAtThePrimary(t *testing.T) {
	t.Parallel()
	primary, _ := startShard(t)
	waitForReplicas(t, primary)
	for _, settings := range []*redis.ClusterOptions{{ReadOnly: true}, {RouteRandomly: true}} {
		settings.Addrs = []string{primary.address}
		lock := take(t, locksOn(t, redis.NewClusterClient(settings), anHour), "{a}")
		for range 10 {
			_, err := lock.Transaction(background, []any{"INCR", "{a}:count"})
			must(t, err)
		}
		must(t, lock.Release(background))
	}
}

func TestTheClientsWaitCoversAWrite(t *testing.T) {
	primary := startServer(t, "repl-diskless-sync-delay 0")
	replica := startReplica(t, primary)
	client := redis.NewClient(&redis.Options{Addr: primary.address, PoolSize: 1})
	lock := take(t, locksOn(t, client, anHour), "a")
	eventually(t, "the replica has the lock", func() bool { return client.Wait(background, 1, time.Second).Val() == 1 })
	replica.pause()
	must(t, lock.Write(background, "data", 1, 0))
	replicas, err := client.Wait(background, 1, 100*time.Millisecond).Result()
	must(t, err)
	equal(t, replicas, 0)
}
