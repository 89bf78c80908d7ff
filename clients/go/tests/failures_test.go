package lockfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// logTo replaces the default logger, so its test must not be parallel.
func logTo(t *testing.T, output io.Writer) {
	former := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(output, nil)))
	t.Cleanup(func() {
		slog.SetDefault(former)
		log.SetOutput(os.Stderr) // SetDefault redirects the log package, and does not undo that
	})
}

type writerFunc func(line []byte)

func (f writerFunc) Write(line []byte) (int, error) {
	f(line)
	return len(line), nil
}

// failureWarnings returns a function that lists the warnings about failed acquires on a server.
func failureWarnings(t *testing.T) func(*server) []string {
	var mutex sync.Mutex
	var lines []string
	logTo(t, writerFunc(func(line []byte) {
		mutex.Lock()
		defer mutex.Unlock()
		lines = append(lines, string(line))
	}))
	return func(s *server) (found []string) {
		mutex.Lock()
		defer mutex.Unlock()
		for _, line := range lines {
			if strings.Contains(line, "could not be acquired") && strings.Contains(line, "server="+s.address) {
				found = append(found, line)
			}
		}
		return found
	}
}

func isOneLineWith(t *testing.T, lines []string, texts ...string) {
	t.Helper()
	if len(lines) != 1 {
		t.Fatalf("got the warnings %q, want one", lines)
	}
	for _, text := range texts {
		mentions(t, errors.New(lines[0]), text)
	}
}

func TestAFailedAcquireWarnsOnceForEachCause(t *testing.T) {
	warnings := failureWarnings(t)
	s := startBare(t, withModule())
	used := s.locks(t, lockfence.Holder("secret"))
	must(t, take(t, used, "first use").Release(background))

	for count, step := range []struct {
		cause string
		fault []any
	}{
		{"OOM", []any{"CONFIG", "SET", "maxmemory", 1}},
		{"NOPERM", []any{"ACL", "SETUSER", "default", "-lock.acquire"}},
	} {
		s.do(t, step.fault...)
		used.TryAcquireAll(background, []string{"job", "other"})
		s.locks(t).TryAcquire(background, "another job")
		isOneLineWith(t, warnings(s)[count:], "level=WARN", "lock=job", step.cause)
	}
	wrong := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Username: "x", Password: "secret"}))
	wrong.Acquire(background, "job")
	isOneLineWith(t, warnings(s)[2:], "WRONGPASS")

	// The server repeats the owner when it does not know a command.
	bare := startBare(t)
	passCheck := hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" && command.Args()[2] == "lockfence" {
			return errorReply("ERR KEEP must be positive")
		}
		return next(ctx, command)
	})
	unchecked := hookedLocks(t, redis.Options{Addr: bare.address}, "before New", passCheck)
	unchecked.Acquire(background, "job", lockfence.Holder("secret"))
	isOneLineWith(t, warnings(bare), "module", "unknown command")
	equal(t, strings.Contains(fmt.Sprint(warnings(s), warnings(bare)), "secret"), false)
}

func TestADeadlineOnAFailingServerWarns(t *testing.T) {
	warnings := failureWarnings(t)
	timeOutWhen := func(locks *lockfence.Lockfence, hasFailed func() bool) {
		t.Helper()
		ctx := stage(t, time.Hour)
		result := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "job") })
		<-ctx.isAwaited
		eventually(t, "the server has failed", hasFailed)
		ctx.expire()
		_, err := result()
		failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	}
	full, down, frozen := startBare(t, withModule()), startBare(t), startBare(t, withModule())

	full.do(t, "CONFIG", "SET", "maxmemory", 1)
	timeOutWhen(full.locks(t), func() bool { return full.refusals("OOM") > 1 })
	isOneLineWith(t, warnings(full), "lock=job", "OOM")

	// The deadline passes while go-redis is still dialling, so no request has failed yet.
	down.kill()
	var dials atomic.Int64
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		dials.Add(1)
		return net.Dial(network, address)
	}
	dialling := redis.NewClient(&redis.Options{Addr: down.address, Dialer: dial, DialerRetries: 20})
	timeOutWhen(locksOn(t, dialling), func() bool { return dials.Load() > 1 })
	isOneLineWith(t, warnings(down), "lock=job", "refused")

	frozen.pause()
	defer frozen.resume()
	_, err := frozen.locks(t).Acquire(within(t, 300*time.Millisecond), "job")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	isOneLineWith(t, warnings(frozen), "lock=job", "has not answered")
}

func TestOnlyAWaitThatKeepsFailingWarns(t *testing.T) {
	warnings := failureWarnings(t)
	failing, healthy := startBare(t, withModule()), startBare(t, withModule(), "lockfence.min-ttl-ms 100")
	failing.do(t, "CONFIG", "SET", "maxmemory", 1)
	began := time.Now()
	stuck := queueFor(t, failing.locks(t), "job")

	locks := healthy.locks(t, anHour)
	holder := take(t, healthy.locks(t), "job")
	_, err := locks.TryAcquire(background, "job")
	failsWith(t, err, lockfence.ErrHeld)
	_, err = locks.Acquire(within(t, 500*time.Millisecond), "job")
	failsWith(t, err, lockfence.ErrHeld)
	_, err = locks.TryAcquire(background, "job", lockfence.TTL(time.Millisecond))
	mentions(t, err, "ttl-ms")
	for delay := range 50 {
		ctx, cancel := context.WithCancel(background)
		time.AfterFunc(time.Duration(5*delay)*time.Microsecond, cancel)
		locks.TryAcquire(ctx, "job")
	}
	must(t, holder.Release(background))
	healthy.do(t, "CONFIG", "SET", "maxmemory", 1)
	survivor := queueFor(t, locks, "job")
	eventually(t, "the wait is refused", func() bool { return healthy.refusals("OOM") > 0 })
	healthy.do(t, "CONFIG", "SET", "maxmemory", 0)
	survivor()

	eventually(t, "the wait warns", func() bool { return len(warnings(failing)) > 0 })
	equal(t, time.Since(began) >= 5*time.Second, true)
	failing.do(t, "CONFIG", "SET", "maxmemory", 0)
	stuck()
	isOneLineWith(t, warnings(failing), "lock=job", "OOM", "keeps trying")
	equal(t, fmt.Sprint(warnings(healthy)), "[]")
}

func TestALogThatPanicsChangesNoResult(t *testing.T) {
	logTo(t, writerFunc(func([]byte) { panic("the log is broken") }))
	_, err := startBare(t).locks(t).Acquire(background, "job")
	failsWith(t, err, lockfence.ErrModule)
}

func TestAFailingServerDoesNotLookLikeAHeldLock(t *testing.T) {
	s := startServer(t)
	take(t, s.locks(t), "a", anHour)
	locks := s.locks(t)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	head := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "a") })
	s.await(t, "a", "waiters", 1)

	// This server still answers LOCK.INFO and LOCK.RELEASE.
	s.do(t, "CONFIG", "SET", "maxmemory", 1)
	eventually(t, "the head has read a refusal", func() bool { return s.refusals("OOM") > 1 })
	_, err := locks.Acquire(within(t, 50*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	mentions(t, err, "OOM")
	cancel()
	_, err = head()
	failsWith(t, err, lockfence.ErrUnavailable, context.Canceled)
}

func TestAFrozenServerDoesNotLookLikeAHeldLock(t *testing.T) {
	s := startServer(t)
	holder := take(t, s.locks(t), "a", anHour)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1}))
	head := queueFor(t, locks, "a")
	s.await(t, "a", "waiters", 1)
	_, err := locks.Acquire(within(t, 1200*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)

	s.pause()
	_, err = locks.Acquire(within(t, 2500*time.Millisecond), "a")
	s.resume()
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	must(t, holder.Release(background))
	head()
}

func TestAFailureIsForgottenOnceTheServerAnswers(t *testing.T) {
	s := startServer(t)
	holder, locks := take(t, s.locks(t), "a", anHour), s.locks(t)
	s.do(t, "CONFIG", "SET", "maxmemory", 1)
	head := queueFor(t, locks, "a")
	eventually(t, "the head has read a refusal", func() bool { return s.refusals("OOM") > 1 })
	s.do(t, "CONFIG", "SET", "maxmemory", 0)
	eventually(t, "the head blocks", func() bool { return s.info("clients", "blocked_clients") == 1 })
	_, err := locks.Acquire(within(t, 50*time.Millisecond), "a")
	failsWith(t, err, lockfence.ErrHeld)
	must(t, holder.Release(background))
	head()
}

func TestWaitersLearnOfAnErrorThatEndedTheWaitBeforeThem(t *testing.T) {
	s := startServer(t)
	var requests atomic.Int64
	first, second := make(chan struct{}), make(chan struct{})
	defer close(second)
	holdBack := hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" && command.Args()[1] == "a" && command.Args()[2] != "lockfence" {
			<-[]chan struct{}{first, second}[min(requests.Add(1)-1, 1)]
		}
		return next(ctx, command)
	})
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", holdBack)
	must(t, take(t, locks, "first use").Release(background))
	s.do(t, "ACL", "SETUSER", "default", "-lock.acquire")

	var contexts []*staged
	var results []func() (*lockfence.Lock, error)
	for range 3 {
		ctx := stage(t, time.Hour)
		contexts = append(contexts, ctx)
		results = append(results, later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "a") }))
		<-ctx.isAwaited
	}
	close(first)
	eventually(t, "the second waiter asks", func() bool { return requests.Load() == 2 })
	contexts[2].expire()
	_, err := results[2]()
	mentions(t, err, "NOPERM")
}

func TestADeadlineThatIsShorterThanARoundTripDoesNotWarn(t *testing.T) {
	warnings := failureWarnings(t)
	// With ContextTimeoutEnabled, the socket can time out just before the context ends.
	timeOut := hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" && command.Args()[1] == "late" {
			return &net.OpError{Op: "read", Err: os.ErrDeadlineExceeded}
		}
		return next(ctx, command)
	})
	// After a stall of the machine the warning is right, so that try does not count.
	eventually(t, "a call ends without a stall", func() bool {
		s := startBare(t, withModule())
		locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", timeOut)
		must(t, take(t, locks, "first use").Release(background))
		began := time.Now()
		_, err := locks.TryAcquire(background, "late")
		if time.Since(began) > 200*time.Millisecond {
			return false
		}
		failsWith(t, err, lockfence.ErrUnavailable)
		equal(t, fmt.Sprint(warnings(s)), "[]")
		return true
	})
}
