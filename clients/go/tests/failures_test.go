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
	"slices"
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
// It first waits until there are so many, because an acquire does not wait long for a log that has stalled.
func failureWarnings(t *testing.T) func(s *server, least int) []string {
	var mutex sync.Mutex
	var lines []string
	logTo(t, writerFunc(func(line []byte) {
		mutex.Lock()
		defer mutex.Unlock()
		lines = append(lines, string(line))
	}))
	list := func(s *server) (found []string) {
		mutex.Lock()
		defer mutex.Unlock()
		for _, line := range lines {
			if strings.Contains(line, "could not be acquired") && strings.Contains(line, "server="+s.address) {
				found = append(found, line)
			}
		}
		return found
	}
	return func(s *server, least int) []string {
		t.Helper()
		eventually(t, "the failure is logged", func() bool { return len(list(s)) >= least })
		return list(s)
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

// timeOutWhen returns the error of a wait whose deadline passes once it has begun and isDue holds.
func timeOutWhen(t *testing.T, locks *lockfence.Lockfence, name string, isDue func() bool, options ...lockfence.Option) error {
	t.Helper()
	ctx := stage(t, time.Hour)
	result := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, name, options...) })
	<-ctx.isAwaited
	eventually(t, "the deadline is due", isDue)
	ctx.expire()
	_, err := result()
	return err
}

func atOnce() bool { return true }

// countQueueing counts the requests that take or keep a place in the server's queue. A waiter's second request shows
// that it has read the reply to its first.
func countQueueing(client *redis.Client) *atomic.Int64 {
	requests := new(atomic.Int64)
	client.AddHook(hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if slices.Contains(command.Args(), any("KEEP")) {
			requests.Add(1)
		}
		return next(ctx, command)
	}))
	return requests
}

// countedLocks is locks with countQueueing.
func (s *server) countedLocks(t *testing.T, options ...lockfence.Option) (*lockfence.Lockfence, *atomic.Int64) {
	client := redis.NewClient(&redis.Options{Addr: s.address})
	requests := countQueueing(client)
	return locksOn(t, client, options...), requests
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
		isOneLineWith(t, warnings(s, count+1)[count:], "level=WARN", "lock=job", step.cause)
	}
	wrong := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Username: "x", Password: "secret"}))
	began := time.Now()
	wrong.Acquire(background, "job")
	// A program may exit as soon as the acquire returns, so the acquire waits up to 250 ms for the log.
	equal(t, len(warnings(s, 0)) > 2 || time.Since(began) >= 250*time.Millisecond, true)
	isOneLineWith(t, warnings(s, 3)[2:], "WRONGPASS")

	// The server repeats the owner when it does not know a command.
	bare := startBare(t)
	bare.locks(t).Acquire(background, "job", lockfence.Holder("secret"))
	isOneLineWith(t, warnings(bare, 1), "module", "unknown command")
	equal(t, strings.Contains(fmt.Sprint(warnings(s, 3), warnings(bare, 1)), "secret"), false)
}

func TestADeadlineOnAFailingServerWarns(t *testing.T) {
	warnings := failureWarnings(t)
	full, down, frozen := startBare(t, withModule()), startBare(t), startBare(t, withModule())

	full.do(t, "CONFIG", "SET", "maxmemory", 1)
	err := timeOutWhen(t, full.locks(t), "job", func() bool { return full.refusals("OOM") > 1 })
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	isOneLineWith(t, warnings(full, 1), "lock=job", "OOM")

	// The deadline passes while go-redis is still dialling, so no request has failed yet.
	down.kill()
	var dials atomic.Int64
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		dials.Add(1)
		return net.Dial(network, address)
	}
	dialling := redis.NewClient(&redis.Options{Addr: down.address, Dialer: dial, DialerRetries: 20})
	err = timeOutWhen(t, locksOn(t, dialling), "job", func() bool { return dials.Load() > 1 })
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	isOneLineWith(t, warnings(down, 1), "lock=job", "refused")

	frozen.pause()
	defer frozen.kill() // in go-redis 9.19, Close races with a reply that is just arriving
	_, err = frozen.locks(t).Acquire(within(t, 300*time.Millisecond), "job")
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	isOneLineWith(t, warnings(frozen, 1), "lock=job", "has not answered")
}

func TestOnlyAWaitThatKeepsFailingWarns(t *testing.T) {
	warnings := failureWarnings(t)
	failing, healthy := startBare(t, withModule()), startBare(t, withModule(), "lockfence.min-ttl-ms 100")
	failing.do(t, "CONFIG", "SET", "maxmemory", 1)
	began := time.Now()
	stuck := queueFor(t, failing.locks(t), "job")

	client := redis.NewClient(&redis.Options{Addr: healthy.address})
	requests := countQueueing(client)
	locks := locksOn(t, client, anHour)
	holder := take(t, healthy.locks(t), "job")
	_, err := locks.TryAcquire(background, "job")
	failsWith(t, err, lockfence.ErrHeld)
	err = timeOutWhen(t, locks, "job", func() bool { return requests.Load() > 1 })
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

	warnings(failing, 1)
	equal(t, time.Since(began) >= 5*time.Second, true)
	failing.do(t, "CONFIG", "SET", "maxmemory", 0)
	stuck()
	isOneLineWith(t, warnings(failing, 1), "lock=job", "OOM", "keeps trying")
	equal(t, fmt.Sprint(warnings(healthy, 0)), "[]")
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
	err := timeOutWhen(t, locks, "a", atOnce)
	failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	mentions(t, err, "OOM")
	cancel()
	_, err = head()
	failsWith(t, err, lockfence.ErrUnavailable, context.Canceled)
}

func TestAFrozenServerDoesNotLookLikeAHeldLock(t *testing.T) {
	s := startServer(t)
	holder := take(t, s.locks(t), "a", anHour)
	client := redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1})
	requests := countQueueing(client)
	locks := locksOn(t, client)
	head := queueFor(t, locks, "a")
	s.await(t, "a", "waiters", 1)
	err := timeOutWhen(t, locks, "a", func() bool { return requests.Load() > 1 })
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
	failsWith(t, timeOutWhen(t, locks, "a", atOnce), lockfence.ErrHeld)
	must(t, holder.Release(background))
	head()
}

func TestWaitersLearnOfAnErrorThatEndedTheWaitBeforeThem(t *testing.T) {
	s := startServer(t)
	var requests atomic.Int64
	first, second := make(chan struct{}), make(chan struct{})
	defer close(second)
	holdBack := hook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" && command.Args()[1] == "a" {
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
		equal(t, fmt.Sprint(warnings(s, 0)), "[]")
		return true
	})
}

// opaque makes the contexts that are derived from it end with its own error.
type opaque struct{ *staged }

func (opaque) Value(any) any { return nil }

// tooLate ends the context while the reply to this command for this lock is on its way. The reply arrives once the caller
// has given up, which its release shows.
func tooLate(ctx *staged, name, lock string) hook {
	var hasGivenUp atomic.Bool
	return func(values context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.release" && command.Args()[1] == lock {
			hasGivenUp.Store(true)
		}
		err := next(values, command)
		if command.Name() == name && command.Args()[1] == lock && err == nil {
			ctx.expire()
			becomes(hasGivenUp.Load)
		}
		return err
	}
}

func distant(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
	defer time.Sleep(30 * time.Millisecond)
	return next(ctx, command)
}

func TestALateGrantAfterAWaitIsCalledHeld(t *testing.T) {
	s := startServer(t)
	for _, c := range []struct {
		names    []string
		poolSize int
	}{{[]string{"000"}, 20}, {[]string{"000"}, 1}, {numbered(2), 20}} {
		holder, ctx := take(t, s.locks(t), "000"), stage(t, time.Hour)
		settings := redis.Options{Addr: s.address, PoolSize: c.poolSize}
		locks := hookedLocks(t, settings, "before New", tooLate(ctx, "lock.acquire", c.names[len(c.names)-1]))
		gathering := gather(opaque{ctx}, locks, c.names)
		s.await(t, "000", "waiters", 1)
		must(t, holder.Release(background))
		_, err := gathering()
		failsWith(t, err, lockfence.ErrHeld, context.DeadlineExceeded)
	}
}

func TestALateGrantOfAFreeLockIsNotCalledHeld(t *testing.T) {
	s := startServer(t)
	for _, options := range [][]lockfence.Option{nil, {lockfence.Shared()}} {
		for _, names := range [][]string{{"000"}, numbered(2), numbered(7)} {
			ctx, last := stage(t, time.Hour), names[len(names)-1]
			locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", tooLate(ctx, "lock.acquire", last))
			_, err := locks.AcquireAll(opaque{ctx}, names, options...)
			failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
			for _, name := range names {
				s.await(t, name, "holders", 0)
			}
		}
	}
}

func TestALeaseThatEndsBeforeItsGrantIsReadIsNotCalledHeld(t *testing.T) {
	s := startServer(t)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, command)
		if command.Name() == "lock.acquire" {
			becomes(func() bool { return s.count("a", "holders") == 0 })
		}
		return err
	})
	_, err := locks.TryAcquire(background, "a", lockfence.TTL(20*time.Millisecond))
	failsWith(t, err, lockfence.ErrUnavailable)
}

func TestAGroupThatLosesAFreeLockIsNotCalledHeld(t *testing.T) {
	s := startServer(t)
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.acquire" && command.Args()[1] == "001" {
			s.admin.Do(background, "LOCK.BREAK", "000")
		}
		return next(ctx, command)
	})
	_, err := locks.TryAcquireAll(background, numbered(2))
	failsWith(t, err, lockfence.ErrUnavailable)
}

func TestAWaitThatEndsInAQuarantineIsAnOutage(t *testing.T) {
	s := startServer(t, "lockfence.quarantine-ms 3600000")
	locks := s.locks(t)
	// A waiter that gives up waits only briefly for the reason, so a try with a stall of the machine does not count.
	eventually(t, "each error names the quarantine", func() bool {
		ctx := stage(t, time.Hour)
		head := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, "a") })
		s.await(t, "a", "waiters", 1)
		behindHead := timeOutWhen(t, locks, "a", atOnce)
		ctx.expire()
		_, ofHead := head()
		s.await(t, "a", "waiters", 0)
		if strings.Count(errors.Join(behindHead, ofHead).Error(), "QUARANTINE") < 2 {
			return false
		}
		failsWith(t, behindHead, lockfence.ErrUnavailable, context.DeadlineExceeded)
		failsWith(t, ofHead, lockfence.ErrUnavailable, context.DeadlineExceeded)
		return true
	})
}

// quarantineWith returns a server in a quarantine, on which a lease from before its restart goes on.
func quarantineWith(t *testing.T, name string, options ...any) *server {
	s := startServer(t, "appendonly yes", "appendfsync always")
	s.do(t, append([]any{"LOCK.ACQUIRE", name, "rival", 3_600_000}, options...)...)
	s.kill()
	s.config = append(s.config, "lockfence.quarantine-ms 3600000")
	must(t, s.start())
	s.await(t, name, "holders", 1)
	return s
}

func TestAFreeSlotInAQuarantineIsNotCalledHeld(t *testing.T) {
	s := quarantineWith(t, "a", "LIMIT", 2)
	locks := s.locks(t, lockfence.Limit(2))
	eventually(t, "the error names the quarantine", func() bool {
		s.await(t, "a", "waiters", 0)
		err := timeOutWhen(t, locks, "a", func() bool { return s.count("a", "waiters") == 1 })
		return strings.Contains(err.Error(), "QUARANTINE")
	})
}

func TestAHeldLockDoesNotHideAQuarantineFromOtherWaiters(t *testing.T) {
	s := quarantineWith(t, "held")
	var isAsking atomic.Bool
	// The question about the held lock is still open when the other waiter gives up.
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if words := command.Args(); command.Name() == "lock.acquire" && words[1] == "held" && !slices.Contains(words, any("KEEP")) {
			isAsking.Store(true)
			becomes(func() bool { return s.count("free", "waiters") == 0 })
			time.Sleep(100 * time.Millisecond)
		}
		return next(ctx, command)
	})
	eventually(t, "the free lock's error names the quarantine", func() bool {
		isAsking.Store(false)
		first, second := stage(t, time.Hour), stage(t, time.Hour)
		ofHeld := later(func() (*lockfence.Lock, error) { return locks.Acquire(first, "held") })
		ofFree := later(func() (*lockfence.Lock, error) { return locks.Acquire(second, "free") })
		s.await(t, "held", "waiters", 1)
		s.await(t, "free", "waiters", 1)
		first.expire()
		go func() {
			ofHeld()
			second.expire() // after a stall of the machine, there may be no question
		}()
		eventually(t, "the first waiter asks", func() bool { return isAsking.Load() || second.Err() != nil })
		second.expire()
		_, err := ofFree()
		ofHeld()
		s.await(t, "held", "waiters", 0)
		s.await(t, "free", "waiters", 0)
		return strings.Contains(err.Error(), "QUARANTINE")
	})
}

func TestAGroupThatRunsOutOfTimeWarnsOnlyOfASilentServer(t *testing.T) {
	warnings := failureWarnings(t)
	// With one connection, the release of these locks takes longer than a silence that is logged.
	giveUp := func(s *server, ctx *staged, hooks ...hook) {
		locks := hookedLocks(t, redis.Options{Addr: s.address, PoolSize: 1}, "before New", hooks...)
		_, err := locks.TryAcquireAll(opaque{ctx}, numbered(14))
		failsWith(t, err, lockfence.ErrUnavailable, context.DeadlineExceeded)
	}
	for _, command := range []string{"lock.acquire", "lock.extend"} {
		// After a stall of the machine the warning is right, so that try does not count.
		eventually(t, "nothing is logged", func() bool {
			s, ctx := startBare(t, withModule()), stage(t, time.Hour)
			giveUp(s, ctx, tooLate(ctx, command, "012"), distant)
			return len(warnings(s, 0)) == 0
		})
	}

	frozen, ctx := startBare(t, withModule()), stage(t, time.Hour)
	defer frozen.kill() // in go-redis 9.19, Close hangs while a request to a frozen server is pending
	giveUp(frozen, ctx, func(values context.Context, command redis.Cmder, next redis.ProcessHook) error {
		if command.Name() == "lock.extend" {
			frozen.pause()
			time.AfterFunc(time.Second, ctx.expire)
		}
		return next(values, command)
	})
	isOneLineWith(t, warnings(frozen, 1), "has not answered")
}
