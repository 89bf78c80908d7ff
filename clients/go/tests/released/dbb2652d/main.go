// A program that follows the user docs of release 2.0.0. Its arguments are the addresses of a server with the module and
// of one without, and the URL of a PostgreSQL database.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

var ctx = context.Background()

func main() {
	var events []string
	observer := lockfence.Observer(func(_ context.Context, event lockfence.Event) {
		events = append(events, fmt.Sprintf("%s %s %s %t", event.Phase, event.Names, event.Outcome, event.Err != nil))
		equal(event.Duration > 0, true)
	})
	client := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: os.Args[1:2]})
	locks := must(lockfence.New(client, observer, lockfence.TTL(time.Hour), lockfence.Holder("web")))
	writeAndLose(client, locks)
	equal(strings.Join(events, ", "), "wait [a] granted false, wait [a] held false, wait [a] held false, hold [a] lost true")
	equal([]any{lockfence.PhaseWait, lockfence.PhaseHold, lockfence.OutcomeFailed}, "[wait hold failed]")
	useOptionsAndGroups(locks)
	handOverAndFence(locks)
	fenceInSQL(locks)
	fmt.Println("done")
}

func writeAndLose(client redis.UniversalClient, locks *lockfence.Lockfence) {
	lock := must(locks.Acquire(ctx, "a"))
	info := must(locks.Info(ctx, lock.Name()))
	equal([]any{info.Holder, info.Token == lock.Token(), info.Mode, info.Limit, info.Holders, info.Waiters}, "[web true exclusive 1 1 0]")
	equal(info.TTL > info.HeldFor, true)
	is(failure(locks.TryAcquire(ctx, "a")), lockfence.ErrHeld)
	wait, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	is(failure(locks.Acquire(wait, "a")), lockfence.ErrHeld, context.DeadlineExceeded)

	is(lock.Call(lock.Context(), "GET", "n").Err(), redis.Nil)
	is(errors.Join(lock.Write(ctx, "n", 1, time.Hour), lock.Write(ctx, "n", 2, redis.KeepTTL), lock.Renew(ctx), lock.Err()), nil)
	equal([]any{must(lock.Call(ctx, "INCR", "n").Int()), client.TTL(ctx, "n").Val() > 0}, "[3 true]")
	must(client.ConfigSet(ctx, "maxmemory", "1").Result())
	is(lock.Write(ctx, "n", 4, 0), lockfence.ErrNotRun, lockfence.ErrUnavailable)
	must(client.ConfigSet(ctx, "maxmemory", "0").Result())

	must(client.Do(ctx, "LOCK.BREAK", "a").Result())
	<-lock.Context().Done()
	loss, _ := errors.AsType[*lockfence.LostError](context.Cause(lock.Context()))
	equal([]any{loss.Name, loss.Reason}, []any{"a", lockfence.Broken})
	is(lock.Write(ctx, "n", 5, 0), lockfence.ErrFenced, lockfence.ErrLost)
	is(lock.Release(ctx), lockfence.ErrLost)
	equal(client.Get(ctx, "n").Val(), 3)
}

func useOptionsAndGroups(locks *lockfence.Lockfence) {
	for range 2 {
		must(locks.Acquire(ctx, "readers", lockfence.Shared()))
		must(locks.Acquire(ctx, "two", lockfence.Limit(2)))
	}
	is(failure(locks.TryAcquire(ctx, "two", lockfence.Limit(2))), lockfence.ErrHeld)
	brief := must(locks.Acquire(ctx, "job", lockfence.HoldAtLeast(time.Hour), lockfence.MaxHold(time.Millisecond)))
	<-brief.Context().Done()
	is(brief.Release(ctx), lockfence.ErrLost)
	is(failure(locks.TryAcquire(ctx, "job")), lockfence.ErrHeld)

	group := must(locks.AcquireAll(ctx, []string{"c", "b"}))
	equal(len(group.Tokens()), 2)
	is(failure(locks.TryAcquireAll(ctx, []string{"b", "d"})), lockfence.ErrHeld)
	equal(must(group.Transaction(ctx, []any{"DECRBY", "x", 30}, []any{"INCRBY", "y", 30})), "[-30 30]")
	is(failure(group.Transaction(ctx, []any{"INCR", "x"}, []any{"LPOP", "x"})), lockfence.ErrPartlyApplied)
	is(group.Release(ctx), nil)
	is(failure(group.Transaction(ctx, []any{"INCR", "x"})), lockfence.ErrReleased)
}

func handOverAndFence(locks *lockfence.Lockfence) {
	store := redis.NewClient(&redis.Options{Addr: os.Args[2]})
	data := must(lockfence.New(store))
	is(failure(data.Acquire(ctx, "e")), lockfence.ErrModule)

	first := must(locks.Acquire(ctx, "e"))
	detached := must(first.Detach(ctx))
	is(first.Release(ctx), nil)
	lock := must(locks.Resume(ctx, detached))
	equal(lock.Token(), first.Token())
	is(failure(locks.Resume(ctx, detached)), lockfence.ErrLost)
	fence := must(lock.Fence(ctx, data, lockfence.FenceExpiry(time.Hour)))
	equal(store.TTL(ctx, "fence:e").Val() > time.Minute, true)
	is(fence.Write(ctx, "n", 1, 0), nil)
	equal(must(fence.Transaction(ctx, []any{"INCR", "n"})), "[2]")
	is(lock.Release(ctx), nil)
	is(failure(locks.Resume(ctx, detached)), lockfence.ErrLost)

	later := must(must(locks.AcquireAll(ctx, []string{"e", "f"})).Fence(ctx, data))
	equal(must(later.Call(ctx, "GET", "n").Int()), 2)
}

func fenceInSQL(locks *lockfence.Lockfence) {
	db, pool := must(sql.Open("pgx", os.Args[3])), must(pgxpool.New(ctx, os.Args[3]))
	is(errors.Join(lockfence.CreateTable(ctx, db), lockfence.CreateTablePgx(ctx, pool)), nil)
	lock, tx := must(locks.Acquire(ctx, "g")), must(db.BeginTx(ctx, nil))
	is(errors.Join(lock.FenceSQL(ctx, tx), tx.Commit()), nil)
	equal(must(pool.Exec(ctx, "UPDATE lockfence_fences SET token = token + 1 WHERE token = $1", lock.Token())).RowsAffected(), 1)
	is(pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return lockfence.FencePgx(ctx, lock, tx) }), lockfence.ErrFenced)
}

func must[T any](value T, err error) T {
	is(err, nil)
	return value
}

func failure[T any](_ T, err error) error { return err }

func is(err error, kinds ...error) {
	for _, kind := range kinds {
		if !errors.Is(err, kind) {
			panic(fmt.Sprintf("expected %v, got %v", kind, err))
		}
	}
}

// equal compares the values as they print.
func equal(got, wanted any) {
	if fmt.Sprint(got) != fmt.Sprint(wanted) {
		panic(fmt.Sprintf("expected %v, got %v", wanted, got))
	}
}
