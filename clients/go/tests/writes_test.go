package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

var errUnencodable = errors.New("this value has no encoding")

type unencodable struct{}

func (unencodable) MarshalBinary() ([]byte, error) { return nil, errUnencodable }

func TestWrites(t *testing.T) {
	s := startServer(t)
	lock := take(t, s.locks(t), "a")
	must(t, lock.Write(background, "data", 1, time.Hour))
	must(t, lock.Write(background, "data", 2, redis.KeepTTL))
	equal(t, s.admin.TTL(background, "data").Val() > time.Minute, true)
	equal(t, lock.Call(background, "INCRBY", "data", 5).Val(), any(int64(7)))
	equal[error](t, lock.Call(background, "GET", "missing").Err(), redis.Nil)

	mentions(t, lock.Write(background, "data", 3, 60), "not 60ns")
	err := lock.Write(background, "data", struct{}{}, 0)
	mentions(t, err, "can't marshal")
	failsWith(t, err)

	failsWith(t, lock.Write(background, "data", unencodable{}, 0), errUnencodable)
	_, err = lock.Transaction(background, []any{"DEL", "data"}, []any{"SET", "data", unencodable{}})
	failsWith(t, err, errUnencodable)

	must(t, lock.Release(background))
	failsWith(t, lock.Write(background, "data", "after the release", 0), lockfence.ErrReleased)
	equal(t, s.do(t, "GET", "data"), "7")
}

func TestAStaleWriteIsRejected(t *testing.T) {
	s := startServer(t)
	stale := take(t, s.locks(t), "a")
	s.do(t, "LOCK.BREAK", "a")
	must(t, take(t, s.locks(t), "a").Write(background, "data", "new", 0))

	failsWith(t, stale.Write(background, "data", "late", 0), lockfence.ErrFenced, lockfence.ErrLost)
	failsWith(t, stale.Err(), lockfence.ErrLost)
	failsWith(t, stale.Call(background, "DEL", "data").Err(), lockfence.ErrFenced, lockfence.ErrLost)
	_, err := stale.Transaction(background, []any{"DEL", "data"})
	failsWith(t, err, lockfence.ErrFenced, lockfence.ErrLost)
	failsWith(t, stale.Write(stale.Context(), "data", "late", 0), lockfence.ErrLost, context.Canceled)
	equal(t, s.do(t, "GET", "data"), "new")
}

func TestTransactions(t *testing.T) {
	s := startServer(t)
	group, err := s.locks(t).AcquireAll(background, []string{"lock:a", "lock:b"})
	must(t, err)
	defer group.Release(background)
	debit, credit := []any{"DECRBY", "a", 30}, []any{"INCRBY", "b", 30}

	replies, err := group.Transaction(background, debit, credit, []any{"GET", "missing"})
	must(t, err)
	equal(t, fmt.Sprint(replies), "[-30 30 <nil>]")

	_, err = group.Transaction(background, debit, []any{"INCRBY", "b"})
	mentions(t, err, "nothing was changed")

	_, err = group.Transaction(background, debit, credit, []any{"FENCE.CHECK", "lock:a", 1})
	failsWith(t, err, lockfence.ErrPartlyApplied)
	var partly *lockfence.PartlyAppliedError
	errors.As(err, &partly)
	equal(t, partly.Command, 3)
	must(t, group.Err())

	s.do(t, "LOCK.BREAK", "lock:b")
	_, err = group.Transaction(background, debit, credit)
	failsWith(t, err, lockfence.ErrFenced, lockfence.ErrLost)
	equal(t, fmt.Sprint(s.do(t, "MGET", "a", "b")), "[-60 60]")
	equal(t, s.calls("eval"), 1)
}

func TestACancelledWriteAffectsNoOther(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address, PoolSize: 20, ContextTimeoutEnabled: true, ReadTimeout: patience})
	lock := take(t, locksOn(t, client, anHour), "a")
	s.do(t, "CLIENT", "PAUSE", patience.Milliseconds(), "WRITE")
	failures := make([]error, 19)
	others := crowd(len(failures), func(i int) { failures[i] = lock.Call(background, "INCR", "count").Err() })
	failsWith(t, lock.Write(within(t, 200*time.Millisecond), "data", 1, 0), lockfence.ErrUnavailable)
	s.do(t, "CLIENT", "UNPAUSE")
	others.Wait()
	must(t, errors.Join(failures...))
	equal(t, s.do(t, "GET", "count"), "19")
}

func TestAValueIsOneArgument(t *testing.T) {
	s := startServer(t)
	lock := take(t, s.locks(t), "a")
	fence, err := lock.Fence(background, startBare(t).locks(t))
	must(t, err)
	for _, write := range []func(context.Context, string, any, time.Duration) error{lock.Write, fence.Write} {
		for _, value := range []any{[]string{"new", "nx"}, []any{"new", "nx"}, map[string]any{"px": 1}} {
			mentions(t, write(background, "data", value, 0), "can't marshal")
		}
	}
}
