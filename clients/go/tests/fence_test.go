package lockfence_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestAFenceOnEachKindOfServer(t *testing.T) {
	s, w := startServer(t), new(wire)
	locks := s.locks(t, anHour)
	plainNode := startBare(t, clusterEnabled(), fmt.Sprint("cluster-port ", freePort()), "cluster-announce-ip 127.0.0.1")
	plainNode.do(t, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
	node := startCluster(t, 1)[0]
	eventually(t, "the cluster is up", func() bool { return plainNode.admin.Del(background, "a").Err() == nil })
	for kind, other := range map[string]*server{
		"plain":            startBare(t),
		"module":           startBare(t, withModule()),
		"no FENCE.ADVANCE": startBare(t, withModule(), "user default on nopass ~* +@all -fence.advance"),
		"plain cluster":    plainNode,
		"cluster":          node,
	} {
		t.Run(kind, func(t *testing.T) {
			data := locksOn(t, redis.NewUniversalClient(&redis.UniversalOptions{
				Addrs: []string{other.address}, Dialer: w.dial, IsClusterMode: other == node || other == plainNode,
			}))
			lock := take(t, locks, "{a}")
			fence, err := lock.Fence(lock.Context(), data, lockfence.FenceExpiry(time.Hour))
			must(t, err)
			equal(t, fence.Call(background, "GET", "{a}:n").Err(), error(redis.Nil))
			must(t, fence.Write(background, "{a}:n", 1, time.Hour))
			must(t, fence.Write(background, "{a}:n", 2, redis.KeepTTL))
			for _, key := range []string{"fence:{a}", "{a}:n"} {
				equal(t, other.admin.TTL(background, key).Val() > time.Minute, true)
			}
			w.loseReplyTo("INCR")
			isInDoubt(t, fence.Call(background, "INCR", "{a}:n").Err())
			equal(t, fence.Call(background, "GET", "{a}:n").Val(), "3")
			_, err = fence.Transaction(background, []any{"INCR", "{a}:n"}, []any{"LPOP", "{a}:n"})
			failsWith(t, err, lockfence.ErrPartlyApplied)

			other.do(t, "DEL", "fence:{a}")
			failsWith(t, fence.Write(background, "{a}:n", "expired", 0), lockfence.ErrFenced)
			must(t, lock.Err())

			s.do(t, "LOCK.BREAK", "{a}")
			group, err := locks.AcquireAll(background, []string{"{a}", "{a}2"})
			must(t, err)
			w.loseReplyTo("fence:{a}2")
			fences, err := group.Fence(background, data)
			must(t, err)
			failsWith(t, fence.Write(background, "{a}:n", "late", 0), lockfence.ErrFenced, lockfence.ErrLost)
			failsWith(t, fence.Call(background, "GET", "{a}:n").Err(), lockfence.ErrFenced, lockfence.ErrLost)
			_, err = lock.Fence(background, data)
			failsWith(t, err, lockfence.ErrLost)
			equal(t, fences.Call(background, "INCR", "{a}:n").Val(), any(int64(5)))

			other.do(t, "DEL", "fence:{a}2")
			failsWith(t, fences.Write(background, "{a}:n", "half fenced", 0), lockfence.ErrFenced)
			must(t, group.Release(background))
			failsWith(t, fences.Write(background, "{a}:n", "released", 0), lockfence.ErrReleased)
			equal(t, other.do(t, "GET", "{a}:n"), "5")
		})
	}
}

func TestMistakesWithAFence(t *testing.T) {
	locks, other := startServer(t).locks(t), startBare(t)
	data, lock := other.locks(t), take(t, locks, "a")
	_, err := lock.Fence(background, nil)
	mentions(t, err, "not nil")
	_, err = lock.Fence(background, data, lockfence.FenceExpiry(60))
	mentions(t, err, "not 60ns")
	_, err = take(t, locks, "b", lockfence.Shared()).Fence(background, data)
	mentions(t, err, "Shared")
	other.do(t, "SET", "fence:a", "mine")
	_, err = lock.Fence(background, data)
	mentions(t, err, "other data")
	equal(t, other.do(t, "GET", "fence:a"), "mine")
	must(t, lock.Err())
}

func TestALockThatIsLostWhileItsFenceIsMadeGetsNone(t *testing.T) {
	s, w := startServer(t), new(wire)
	data := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Dialer: w.dial}))
	lock := take(t, s.locks(t), "a")
	w.harm.Store(&harm{word: "FENCE.ADVANCE", before: func() {
		s.do(t, "LOCK.BREAK", "a")
		lock.Renew(background)
	}})
	_, err := lock.Fence(background, data)
	failsWith(t, err, lockfence.ErrLost)
}
