// Uses the Go library as a test of clients/conformance tells it: worker single|sentinel|cluster [host:]port…
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

type arguments struct {
	Name, Key, Value, URL  string
	Text, Topology         string
	Journal, Label         string
	Port                   int
	Names, Servers         []string
	TTL, Wait, Every, Hold *float64
	Cancel, Expiry         *float64
	HoldAtLeast            *float64 `json:"hold_at_least"`
	MaxHold                *float64 `json:"max_hold"`
	Limit                  *int
	Times, Number          int
	Shared, Fenced         bool
	Words                  []any
	Commands, Balances     [][]any
	Operations             []operation
}

// held is a Lock or a Group.
type held interface {
	Err() error
	Release(context.Context) error
	FenceSQL(context.Context, *sql.Tx) error
}

// writer is a Lock, a Group or a Fence.
type writer interface {
	Transaction(context.Context, ...[]any) ([]any, error)
}

// caller is a Lock or a Fence.
type caller interface {
	writer
	Write(context.Context, string, any, time.Duration) error
	Call(context.Context, ...any) *redis.Cmd
}

// outcome is what a request of a burst was told.
type outcome struct {
	Token int64  `json:"token,omitempty"`
	Count int64  `json:"count,omitempty"`
	Error string `json:"error,omitempty"`
}

type worker struct {
	client redis.UniversalClient
	locks  *lockfence.Lockfence
	held   held
	writer writer
	url    string
	db     *sql.DB
	tx     *sql.Tx

	operations *operations
}

var errSessionEnded = errors.New("the SQL session has ended")

// observer.go sets these. Builds with a released library leave that file out.
var (
	observerOptions []lockfence.Option
	takeEvents      func() []map[string]any
)

func main() {
	options := observerOptions
	if os.Getenv("DEFAULT_HOLDER") == "" {
		options = append(options, lockfence.Holder("go"))
	}
	client := connect(os.Args[1], os.Args[2:])
	locks, err := lockfence.New(client, options...)
	if err != nil {
		log.Fatal(err)
	}
	w := worker{client: client, locks: locks, operations: &operations{cancels: map[int]context.CancelFunc{}}}
	requests, replies := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var request string
		var given arguments
		if err := requests.Decode(&[]any{&request, &given}); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		result, err := w.serve(context.Background(), request, given)
		reply := map[string]any{"result": result}
		if err != nil {
			reply = map[string]any{"error": describe(w.rollBack(err))}
		}
		if err := replies.Encode(reply); err != nil {
			log.Fatal(err)
		}
	}
}

func connect(topology string, servers []string) redis.UniversalClient {
	for i, server := range servers {
		if !strings.Contains(server, ":") {
			servers[i] = "127.0.0.1:" + server
		}
	}
	password := os.Getenv("SERVER_PASSWORD")
	switch topology {
	case "single":
		options := redis.Options{Addr: servers[0]}
		if os.Getenv("CLIENT_CACHE") != "" {
			options.ClientSideCacheConfig = &redis.ClientSideCacheConfig{MaxEntries: 100}
		}
		if os.Getenv("RESP2") != "" {
			options.Protocol = 2
		}
		return redis.NewClient(&options)
	case "sentinel":
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "main", SentinelAddrs: servers, Password: password})
	case "cluster":
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: servers, Password: password})
	}
	return nil
}

// printable gives the maps of a reply the keys that JSON needs.
func printable(reply any) any {
	switch reply := reply.(type) {
	case map[any]any:
		fields := map[string]any{}
		for key, value := range reply {
			fields[fmt.Sprint(key)] = printable(value)
		}
		return fields
	case []any:
		for i, item := range reply {
			reply[i] = printable(item)
		}
	}
	return reply
}

func describe(err error) string {
	return nameOf(err) + ": " + err.Error()
}

func nameOf(err error) string {
	switch {
	case errors.Is(err, errSessionEnded):
		return "SessionEnded"
	case errors.Is(err, lockfence.ErrHeld):
		return "LockHeld"
	case errors.Is(err, lockfence.ErrFenced):
		return "Fenced"
	case errors.Is(err, lockfence.ErrLost):
		return "LockLost"
	case errors.Is(err, lockfence.ErrUnavailable):
		return "NoQuorum"
	case errors.Is(err, lockfence.ErrPartlyApplied):
		return "PartlyApplied"
	}
	return "Error"
}

func (w *worker) serve(ctx context.Context, request string, given arguments) (any, error) {
	switch request {
	case "acquire":
		lock, err := acquire(ctx, given.Name, given, w.locks.Acquire, w.locks.TryAcquire)
		if err != nil {
			return nil, err
		}
		w.held, w.writer = lock, lock
		return lock.Token(), nil
	case "acquire_all":
		group, err := acquire(ctx, given.Names, given, w.locks.AcquireAll, w.locks.TryAcquireAll)
		if err == nil {
			w.held, w.writer = group, group
		}
		return nil, err
	case "resume":
		return w.resume(ctx, given.Text)
	case "retake":
		return w.retake(ctx, given.Name, given.Times)
	case "rush":
		return w.rush(ctx, given)
	case "burst":
		return w.burst(ctx, given), nil
	case "turn":
		return w.turn(ctx, given)
	case "visit":
		return nil, w.visit(ctx, given)
	case "keep":
		lock, err := acquire(ctx, given.Name, given, w.locks.Acquire, w.locks.TryAcquire)
		if err != nil {
			return nil, err
		}
		w.operations.kept.Store(given.Number, lock)
		return lock.Token(), nil
	case "release_kept":
		lock, _ := w.operations.kept.LoadAndDelete(given.Number)
		return nil, lock.(held).Release(ctx)
	case "start":
		for _, each := range given.Operations {
			w.operations.start(*w, each)
		}
		return nil, nil
	case "cancel":
		w.operations.cancels[given.Number]()
		return nil, nil
	case "ended":
		return w.operations.takeEnded(), nil
	case "events":
		if takeEvents == nil {
			return nil, errors.New("this worker has no observer")
		}
		return takeEvents(), nil
	case "pop":
		return w.client.BLPop(ctx, 0, given.Key).Result()
	case "get":
		return w.client.Get(ctx, given.Key).Result()
	case "holder":
		info, err := w.locks.Info(ctx, given.Name)
		if info == nil {
			return nil, err
		}
		return info.Holder, nil
	case "create_table":
		if err := w.open(given.URL); err != nil {
			return nil, err
		}
		return nil, lockfence.CreateTable(ctx, w.db)
	}
	if w.held == nil {
		return nil, fmt.Errorf("there is no lock for the request %q", request)
	}
	return w.serveHolder(ctx, request, given)
}

func (w *worker) serveHolder(ctx context.Context, request string, given arguments) (any, error) {
	switch request {
	case "release":
		return nil, w.held.Release(ctx)
	case "lost":
		return errors.Is(w.held.Err(), lockfence.ErrLost), nil
	case "detach":
		return w.detach(ctx, given)
	case "fence":
		fence, err := w.fence(ctx, w.held, given)
		if err == nil {
			w.writer = fence
		}
		return nil, err
	case "write":
		return w.write(ctx, given)
	case "call":
		through, ok := w.writer.(caller)
		if !ok {
			return nil, errors.New("a group has no Call")
		}
		reply, err := through.Call(ctx, given.Words...).Result()
		if errors.Is(err, redis.Nil) {
			return nil, nil
		}
		return printable(reply), err
	case "transaction":
		return w.writer.Transaction(ctx, given.Commands...)
	case "begin":
		return nil, w.begin(ctx, given.URL, given.Fenced)
	case "commit":
		return nil, w.commit(given.Balances)
	}
	return nil, fmt.Errorf("the Go library has no request %q", request)
}

func acquire[Names, Held any](
	ctx context.Context, names Names, given arguments,
	wait, try func(context.Context, Names, ...lockfence.Option) (Held, error),
) (Held, error) {
	if given.Wait == nil {
		return wait(ctx, names, given.options()...)
	}
	if *given.Wait == 0 {
		return try(ctx, names, given.options()...)
	}
	ctx, cancel := context.WithTimeout(ctx, duration(given.Wait))
	defer cancel()
	return wait(ctx, names, given.options()...)
}

func duration(milliseconds *float64) time.Duration {
	return time.Duration(*milliseconds * float64(time.Millisecond))
}

func (given arguments) options() (options []lockfence.Option) {
	if given.TTL != nil {
		options = append(options, lockfence.TTL(duration(given.TTL)))
	}
	if given.HoldAtLeast != nil {
		options = append(options, lockfence.HoldAtLeast(duration(given.HoldAtLeast)))
	}
	if given.MaxHold != nil {
		options = append(options, lockfence.MaxHold(duration(given.MaxHold)))
	}
	if given.Limit != nil {
		options = append(options, lockfence.Limit(*given.Limit))
	}
	if given.Shared {
		options = append(options, lockfence.Shared())
	}
	return options
}

func (w *worker) retake(ctx context.Context, name string, times int) (refused int, err error) {
	for range times {
		lock, err := w.locks.TryAcquire(ctx, name)
		if err == nil {
			err = lock.Release(ctx)
		}
		if errors.Is(err, lockfence.ErrHeld) {
			refused++
		} else if err != nil {
			return 0, err
		}
	}
	return refused, nil
}

func (w *worker) turn(ctx context.Context, given arguments) (any, error) {
	lock, err := acquire(ctx, given.Name, given, w.locks.Acquire, w.locks.TryAcquire)
	if err != nil {
		return nil, err
	}
	reply, err := lock.Call(ctx, given.Words...).Result()
	return reply, errors.Join(err, lock.Release(ctx))
}

func (w *worker) rush(ctx context.Context, given arguments) (int64, error) {
	var grants atomic.Int64
	var all sync.WaitGroup
	failures := make([]error, given.Times)
	for i := range failures {
		all.Go(func() {
			time.Sleep(time.Duration(i) * duration(given.Every))
			caller, hangUp := context.WithCancel(ctx)
			defer hangUp()
			if given.Cancel != nil {
				time.AfterFunc(duration(given.Cancel), hangUp)
			}
			lock, err := acquire(caller, given.Name, given, w.locks.Acquire, w.locks.TryAcquire)
			if err == nil {
				grants.Add(1)
				time.Sleep(duration(given.Hold))
				err = lock.Release(ctx)
			}
			if !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled) {
				failures[i] = err
			}
		})
	}
	all.Wait()
	return grants.Load(), errors.Join(failures...)
}

func (w *worker) burst(ctx context.Context, given arguments) []outcome {
	outcomes := make([]outcome, len(given.Names))
	var all sync.WaitGroup
	for i, name := range given.Names {
		all.Go(func() {
			lock, err := acquire(ctx, name, given, w.locks.Acquire, w.locks.TryAcquire)
			if err == nil {
				outcomes[i].Token = lock.Token()
				outcomes[i].Count, err = w.count(ctx, lock, given)
				err = errors.Join(err, lock.Release(ctx))
			}
			if err != nil {
				outcomes[i].Error = describe(err)
			}
		})
	}
	all.Wait()
	return outcomes
}

func (w *worker) count(ctx context.Context, lock *lockfence.Lock, given arguments) (count int64, err error) {
	var through caller = lock
	if given.Port != 0 {
		if through, err = w.fence(ctx, lock, given); err != nil {
			return 0, err
		}
	}
	return through.Call(ctx, "INCR", lock.Name()+":count").Int64()
}
