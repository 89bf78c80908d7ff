package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// hook is a user's hook around single commands.
type hook func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error

func (h hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error { return h(ctx, command, next) }
}

func (hook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

type errorReply string

func (e errorReply) Error() string { return string(e) }
func (errorReply) RedisError()     {}

// numberAfter returns the value of an option, or 0.
func numberAfter(option string, words []any) (number int64) {
	if i := slices.Index(words, any(option)); i >= 0 {
		number, _ = words[i+1].(int64)
	}
	return number
}

// Programs rely on the words and types that their hooks see.
func TestHooksSeePlainArguments(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	var seen sync.Map
	note := hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		var types []string
		for _, word := range command.Args()[1:] {
			types = append(types, fmt.Sprintf("%T", word))
		}
		seen.Store(command.Name()+" "+strings.Join(types, " "), true)
		return next(ctx, command)
	})
	client.AddHook(note)
	locks := locksOn(t, client, anHour)
	client.AddHook(note)
	must(t, take(t, locks, "first use").Release(background))
	seen.Clear()

	lock, err := locks.TryAcquire(background, "a")
	must(t, err)
	must(t, lock.Renew(background))
	must(t, lock.Write(background, "data", 1.5, time.Hour))
	must(t, lock.Call(background, "INCRBY", "count", int64(2)).Err())
	_, err = lock.Transaction(background, []any{"INCR", "count"})
	must(t, err)
	must(t, lock.Release(background))
	for _, want := range []string{
		"lock.acquire string string int64",
		"lock.extend string string int64",
		"fence.write string int64 string float64 string int64",
		"fence.call string int64 string string int64",
		"evalsha string int string string string int64 int string string",
		"lock.release string string",
	} {
		if _, ok := seen.Load(want); !ok {
			t.Error("no hook saw ", want)
		}
	}
}

func TestAHookMayWrapErrors(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if err := next(ctx, command); err != nil {
			return fmt.Errorf("request 7: %w", err)
		}
		return nil
	}))
	locks := locksOn(t, client)
	free, err := locks.Info(background, "a")
	must(t, err)
	equal(t, free, nil)

	lock := take(t, locks, "a")
	_, err = locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
	s.do(t, "LOCK.BREAK", "a")
	_, err = lock.Transaction(background, []any{"INCR", "count"})
	failsWith(t, err, lockfence.ErrFenced, lockfence.ErrLost)
}

func TestAHookPrefixesARepeatedRequestOnce(t *testing.T) {
	s, w := startServer(t), new(wire)
	client := redis.NewClient(&redis.Options{Addr: s.address, Dialer: w.dial})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if words := command.Args(); strings.HasPrefix(command.Name(), "lock.") {
			words[1] = fmt.Sprint("app:", words[1])
		}
		return next(ctx, command)
	}))
	locks := locksOn(t, client, anHour)
	take(t, locks, "a")
	w.loseReplyTo("LOCK.ACQUIRE")
	_, err := locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
}

// Otherwise the work goes on beside the next holder's.
func TestTheContextEndsBeforeTheRelease(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	held, causes := make(chan *lockfence.Lock, 1), make(chan error, 1)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.release" {
			causes <- context.Cause((<-held).Context())
		}
		return next(ctx, command)
	}))
	locks := locksOn(t, client)
	lock := take(t, locks, "a")
	held <- lock
	must(t, lock.Release(background))
	failsWith(t, <-causes, lockfence.ErrReleased)

	held <- take(t, locks, "b", lockfence.MaxHold(time.Millisecond))
	failsWith(t, <-causes, lockfence.ErrLost)
}

// hookedLocks adds hooks "before New" or "after New", which puts them outside or inside the library's hook.
func hookedLocks(t *testing.T, settings redis.Options, place string, hooks ...hook) *lockfence.Lockfence {
	client := redis.NewClient(&settings)
	if place == "after New" {
		locksOn(t, client)
	}
	for _, h := range hooks {
		client.AddHook(h)
	}
	return locksOn(t, client, anHour)
}

func TestAnErrorThatAHookHidesLeavesTheOutcomeOpen(t *testing.T) {
	s, w := startServer(t), new(wire)
	hide := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if errors.Is(err, io.EOF) {
			return errors.New("the database has failed")
		}
		return err
	}
	for kind, inner := range map[string]hook{
		"the same command": func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			return next(ctx, command)
		},
		"another context": func(_ context.Context, command redis.Cmder, next redis.ProcessHook) error {
			return next(background, command)
		},
		"a copy": func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			original, ok := command.(interface{ SetVal(any) })
			if !ok {
				return next(ctx, command)
			}
			clone := command.Clone().(*redis.Cmd)
			err := next(ctx, clone)
			original.SetVal(clone.Val())
			return err
		},
	} {
		for _, place := range []string{"before New", "after New"} {
			locks := hookedLocks(t, redis.Options{Addr: s.address, Dialer: w.dial, MaxRetries: -1}, place, hide, inner)
			name := kind + ", " + place
			t.Log(name)
			lock := take(t, locks, name)
			w.loseReplyTo("INCR")
			isInDoubt(t, lock.Call(background, "INCR", name+":count").Err())
			equal(t, s.do(t, "GET", name+":count"), "1")
			must(t, lock.Release(background))

			w.loseReplyTo("LOCK.ACQUIRE")
			_, err := locks.TryAcquire(background, name)
			failsWith(t, err, lockfence.ErrUnavailable)
			equal(t, s.count(name, "grants"), 2)
			s.await(t, name, "holders", 0)
		}
	}
}

// Some circuit breakers return after a timeout of their own, while the request is still on its way.
func TestAWriteThatAHookLeavesBehindIsInDoubt(t *testing.T) {
	s := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: s.address})
	begun, resume := make(chan struct{}), make(chan struct{})
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() != "fence.write" {
			return next(ctx, command)
		}
		go next(ctx, command)
		<-begun
		return errors.New("the breaker's time has passed")
	}))
	locks := locksOn(t, client, anHour)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "fence.write" {
			close(begun)
			<-resume
		}
		return next(ctx, command)
	}))
	isInDoubt(t, take(t, locks, "a").Write(background, "data", 1, 0))
	close(resume)
	eventually(t, "the write runs", func() bool { return s.admin.Get(background, "data").Val() == "1" })
}

func TestAWriteThatDidNotRunCannotRunLater(t *testing.T) {
	s := startServer(t)
	var sendLate func() error
	lock := take(t, hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() != "fence.write" {
			return next(ctx, command)
		}
		sendLate = func() error { return next(ctx, command) }
		return errOpen
	}), "a")
	failsWith(t, lock.Write(background, "data", 1, 0), lockfence.ErrUnavailable, lockfence.ErrNotRun)
	mentions(t, sendLate(), "did not run")
	equal(t, s.calls("fence.write"), 0)
}

var errOpen = errors.New("the circuit breaker is open")

type breaker struct {
	isOpen  atomic.Bool
	refused atomic.Int64
}

func (b *breaker) Allow() error {
	if b.isOpen.Load() {
		b.refused.Add(1)
		return errOpen
	}
	return nil
}

func (*breaker) ReportResult(error) {}

func TestARequestThatABreakerRefusesDidNotRun(t *testing.T) {
	s, node := startServer(t), startCluster(t, 1)[0]
	b := new(breaker)
	refuse := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if err := b.Allow(); err != nil {
			return err
		}
		return next(ctx, command)
	}
	trace := func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		return next(context.WithValue(ctx, spanKey{}, fmt.Sprint(command.Args())), command)
	}
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{node.address}, NewClient: func(settings *redis.Options) *redis.Client {
		settings.Limiter = b
		return redis.NewClient(settings)
	}})
	cluster.AddHook(hook(trace))
	plain, limited := redis.Options{Addr: s.address}, redis.Options{Addr: s.address, Limiter: b}
	for kind, locks := range map[string]*lockfence.Lockfence{
		"Limiter":             hookedLocks(t, limited, "before New"),
		"Limiter and tracing": hookedLocks(t, limited, "before New", trace),
		"hook and tracing":    hookedLocks(t, plain, "before New", trace, refuse),
		"hook after New":      hookedLocks(t, plain, "after New", refuse),
		"cluster":             locksOn(t, cluster, anHour),
	} {
		t.Log(kind)
		s := map[bool]*server{false: s, true: node}[kind == "cluster"]
		b.refused.Store(0)
		must(t, take(t, locks, "first use").Release(background))
		b.isOpen.Store(true)
		_, err := locks.TryAcquire(background, kind)
		failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun, errOpen)
		equal(t, b.refused.Load() == 1 || kind == "cluster", true) // a cluster's client also asks for the slots

		waiter := queueFor(t, locks, kind)
		eventually(t, "the waiter is refused", func() bool { return b.refused.Load() > 2 })
		b.isOpen.Store(false)
		lock := waiter()

		b.isOpen.Store(true)
		failsWith(t, lock.Write(background, "data", 1, 0), lockfence.ErrUnavailable, lockfence.ErrNotRun, errOpen)
		_, err = lock.Transaction(background, []any{"INCR", "data"})
		failsWith(t, err, lockfence.ErrUnavailable, lockfence.ErrNotRun, errOpen)
		failsWith(t, lock.Release(background), lockfence.ErrUnavailable)
		b.isOpen.Store(false)
		s.await(t, kind, "holders", 0)
	}
}
