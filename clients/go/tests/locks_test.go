package lockfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func TestOneHolderAndRisingTokens(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t)
	first := take(t, locks, "a")
	_, err := locks.TryAcquire(background, "a")
	failsWith(t, err, lockfence.ErrHeld)
	equal(t, s.count("a", "waiters"), 0)

	must(t, first.Release(background))
	must(t, first.Release(background))
	failsWith(t, context.Cause(first.Context()), lockfence.ErrReleased)
	second, err := locks.TryAcquire(background, "a")
	must(t, err)
	equal(t, second.Token() > first.Token(), true)
	must(t, second.Release(background))
}

func TestAFreeLockCostsTwoRequests(t *testing.T) {
	s := startServer(t)
	locks := s.locks(t)
	must(t, take(t, locks, "a").Release(background))
	equal(t, [3]int{s.calls("lock.acquire"), s.calls("lock.extend"), s.calls("lock.release")}, [3]int{1, 0, 1})
}

func TestALockOutlivesTheContextOfItsWait(t *testing.T) {
	s := startServer(t)
	type key struct{}
	ctx, cancel := context.WithCancel(context.WithValue(background, key{}, "trace"))
	lock, err := s.locks(t).Acquire(ctx, "a")
	must(t, err)
	cancel()
	must(t, lock.Renew(background))
	equal(t, lock.Context().Value(key{}), "trace")

	lock.Release(ctx)
	s.await(t, "a", "holders", 0)
	equal(t, s.calls("lock.release"), 1)
}

func TestReadersAndSemaphores(t *testing.T) {
	s := startServer(t)
	locks, requests := s.countedLocks(t)
	readers := []*lockfence.Lock{take(t, locks, "a", lockfence.Shared()), take(t, locks, "a", lockfence.Shared())}
	writer := queueFor(t, locks, "a")
	s.await(t, "a", "waiters", 1)
	err := timeOutWhen(t, locks, "a", func() bool { return requests.Load() > 1 }, lockfence.Shared())
	failsWith(t, err, lockfence.ErrHeld)
	for _, reader := range readers {
		must(t, reader.Release(background))
	}
	writer()

	take(t, locks, "b", lockfence.Limit(2))
	take(t, locks, "b", lockfence.Limit(2))
	_, err = locks.TryAcquire(background, "b", lockfence.Limit(2))
	failsWith(t, err, lockfence.ErrHeld)
}

func TestInfo(t *testing.T) {
	s := startServer(t)
	host, _ := os.Hostname()
	for _, protocol := range []int{2, 3} {
		locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Protocol: protocol}))
		for holder, options := range map[string][]lockfence.Option{
			fmt.Sprint(host, ":", os.Getpid()): {lockfence.Limit(3)},
			"web/7":                            {lockfence.Limit(3), lockfence.Holder("web/7")},
		} {
			free, err := locks.Info(background, "a")
			must(t, err)
			equal(t, free, nil)

			lock := take(t, locks, "a", options...)
			info, err := locks.Info(background, "a")
			must(t, err)
			equal(t, info.TTL > time.Second && info.TTL <= 30*time.Second, true)
			info.TTL, info.HeldFor = 0, 0
			equal(t, *info, lockfence.Info{Holder: holder, Token: lock.Token(), Mode: "limit", Limit: 3, Holders: 1})
			must(t, lock.Release(background))
		}
	}
}

func TestHoldAtLeast(t *testing.T) {
	s := startServer(t, "lockfence.min-ttl-ms 600000")
	locks := s.locks(t, lockfence.TTL(time.Hour))
	must(t, take(t, locks, "long", lockfence.HoldAtLeast(3*time.Hour)).Release(background))
	equal(t, s.count("long", "ttl-ms") > (2*time.Hour).Milliseconds(), true)

	must(t, take(t, locks, "below the minimum", lockfence.HoldAtLeast(time.Minute)).Release(background))
	left := s.count("below the minimum", "ttl-ms")
	equal(t, left > 60_000 && left <= 600_000, true)

	past := take(t, locks, "past", lockfence.HoldAtLeast(time.Millisecond))
	time.Sleep(2 * time.Millisecond)
	must(t, past.Release(background))
	equal(t, s.count("past", "holders"), 0)
}

func holderOf(t *testing.T, locks *lockfence.Lockfence, name string) string {
	t.Helper()
	info, err := locks.Info(background, name)
	must(t, err)
	return info.Holder
}

func TestOnlyAReleaseMarksAMinimumTimeAsFinished(t *testing.T) {
	s := startServer(t, "lockfence.min-ttl-ms 600000")
	locks := s.locks(t, anHour, lockfence.HoldAtLeast(time.Minute), lockfence.Holder("web/1"))
	must(t, take(t, locks, "single").Release(background))
	group, err := locks.AcquireAll(background, []string{"a", "b", "c"})
	must(t, err)
	must(t, group.Release(background))

	text, err := take(t, locks, "resumed").DetachFor(background, time.Minute)
	must(t, err)
	equal(t, holderOf(t, locks, "resumed"), "web/1")
	resumed, err := locks.Resume(background, text)
	must(t, err)
	must(t, resumed.Release(background))

	for _, name := range []string{"single", "a", "b", "c", "resumed"} {
		equal(t, holderOf(t, locks, name), "finished:web/1")
	}
}

func TestTheLongestHolderNameMakesRoomForTheMark(t *testing.T) {
	locks := startServer(t).locks(t, lockfence.HoldAtLeast(time.Hour), lockfence.Holder("x"+strings.Repeat("ü", 239)))
	must(t, take(t, locks, "a").Release(background))
	equal(t, holderOf(t, locks, "a"), "finished:x"+strings.Repeat("ü", 234))
}

func TestAMarkWhoseReplyIsLostShowsNoLoss(t *testing.T) {
	s, w := startServer(t), new(wire)
	locks := locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Dialer: w.dial}), lockfence.Holder("me"))
	lock := take(t, locks, "a", anHour, lockfence.HoldAtLeast(time.Hour))
	w.loseReplyTo("finished:")
	must(t, lock.Release(background))
	equal(t, s.calls("lock.extend"), 2)
	equal(t, holderOf(t, locks, "a"), "finished:me")
}

func TestARefusedMinimumTimeIsAnErrorOfTheRelease(t *testing.T) {
	s := startServer(t, "lockfence.max-ttl-ms 3600000")
	locks := s.locks(t, anHour, lockfence.HoldAtLeast(3*time.Hour))
	group, err := locks.AcquireAll(background, []string{"b", "c"})
	must(t, err)
	for _, err := range []error{take(t, locks, "a").Release(background), group.Release(background)} {
		failsWith(t, err)
		mentions(t, err, "HoldAtLeast: ERR ttl-ms")
	}
	equal(t, s.count("a", "holders"), 1)
}

func TestBadInputIsRefusedWithoutAServer(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", freePort())})
	locks := locksOn(t, client)
	for text, options := range map[string][]lockfence.Option{
		"not 30ns":       {lockfence.TTL(30)},
		"TTL":            {lockfence.TTL(0)},
		"365 days":       {lockfence.TTL(400 * 24 * time.Hour)},
		"HoldAtLeast":    {lockfence.HoldAtLeast(-time.Second)},
		"MaxHold":        {lockfence.MaxHold(0)},
		"Limit must":     {lockfence.Limit(0)},
		"not both":       {lockfence.Shared(), lockfence.Limit(2)},
		"479 bytes, not": {lockfence.Holder(strings.Repeat("x", 480))},
	} {
		_, err := locks.Acquire(background, "a", options...)
		mentions(t, err, text)
		_, err = lockfence.New(client, options...)
		mentions(t, err, text)
	}
	_, err := locks.Acquire(background, "")
	mentions(t, err, "empty")
	_, err = locks.AcquireAll(background, nil)
	mentions(t, err, "at least one")
	_, err = lockfence.New(nil)
	mentions(t, err, "<nil>")
	ring := redis.NewRing(&redis.RingOptions{})
	defer ring.Close()
	_, err = lockfence.New(ring)
	mentions(t, err, "two holders")
}

func TestAStrangeNameGetsOneWarning(t *testing.T) {
	s := startBare(t, withModule())
	logged, err := os.CreateTemp(t.TempDir(), "log")
	must(t, err)
	defer logged.Close()
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(logged, nil)))
	locks, strange := s.locks(t), s.address+"\r"
	for _, name := range []string{strange, strange, "plain name"} {
		lock := take(t, locks, name)
		equal(t, s.count(name, "holders"), 1)
		must(t, lock.Release(background))
	}
	eventually(t, "the log has one warning", func() bool {
		text, _ := os.ReadFile(logged.Name())
		return strings.Count(string(text), "white space") == 1
	})
}

func TestAStalledLogHoldsUpNoLock(t *testing.T) {
	s := startBare(t, withModule())
	unread, output := io.Pipe()
	defer unread.Close()
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(output, nil)))
	names := []string{s.address + " ", s.address + "\t"}
	for _, name := range names {
		must(t, take(t, s.locks(t), name).Release(background))
	}
	lines := bufio.NewScanner(unread)
	for range names {
		equal(t, lines.Scan() && strings.Contains(lines.Text(), "white space"), true)
	}
}

func TestAMistakeInTheSetupEndsAWait(t *testing.T) {
	s := startServer(t)
	s.do(t, "SET", "text", "no lock")
	_, err := s.locks(t).Acquire(background, "text")
	mentions(t, err, `"text": WRONGTYPE`)

	_, err = locksOn(t, redis.NewClient(&redis.Options{Addr: s.address, Username: "x", Password: "y"})).Acquire(background, "a")
	mentions(t, err, "WRONGPASS")

	_, err = startBare(t).locks(t).Acquire(background, "a")
	failsWith(t, err, lockfence.ErrModule)
	mentions(t, err, "has not loaded")

	nowhere := locksOn(t, redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", freePort())}))
	_, err = nowhere.Acquire(background, "a", lockfence.TTL(time.Millisecond))
	failsWith(t, err, lockfence.ErrUnavailable)
	mentions(t, err, "refused")
}

func TestANameWithOtherDataAndThePlainAddressOfASentinelGetAHint(t *testing.T) {
	s := startServer(t)
	s.do(t, "SET", "text", "no lock")
	_, err := s.locks(t).Acquire(background, "text")
	failsWith(t, err)
	mentions(t, err, "choose another name")

	sentinel := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", s.port))
	_, err = sentinel.locks(t).Acquire(background, "a")
	failsWith(t, err, lockfence.ErrModule)
	mentions(t, err, "NewFailoverClient")
}

func TestRedis6WithoutTheModuleIsNamed(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", freePort())})
	client.AddHook(hook(func(context.Context, redis.Cmder, redis.ProcessHook) error {
		return errorReply("ERR unknown command `LOCK.ACQUIRE`, with args beginning with: `a`, ")
	}))
	_, err := locksOn(t, client).Acquire(background, "a")
	failsWith(t, err, lockfence.ErrModule)
}

func TestAModuleThatLacksAnOptionFailsTheRequestAtOnce(t *testing.T) {
	s := startServer(t)
	var refusals atomic.Int64
	lacking := func(option string) *lockfence.Lockfence {
		refusals.Store(0)
		return hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			words := command.Args()
			if place := slices.Index(words, any(option)); place >= 0 && !slices.Contains(words[:place], any("KEEP")) {
				refusals.Add(1)
				words[place] = "UNKNOWN"
			}
			return next(ctx, command)
		})
	}
	needsNewerModule := func(_ *lockfence.Lock, err error) {
		t.Helper()
		failsWith(t, err, lockfence.ErrModule)
		mentions(t, err, `ERR unexpected argument "UNKNOWN"`)
		equal(t, strings.HasSuffix(err.Error(), ": this request needs a newer lockfence module (2.0.0 or later)"), true)
	}

	locks := lacking("KEEP")
	needsNewerModule(locks.Acquire(within(t, patience), "a"))
	equal(t, refusals.Load(), 1)
	lock, err := locks.TryAcquire(background, "a")
	must(t, err)
	must(t, lock.Release(background))

	// Only the requests of invited readers are refused, so one that asked again as the head would get the lock.
	locks = lacking("WAITED")
	holder := take(t, s.locks(t), "a")
	writer, _ := lineUp(t, locks, 1)
	readers, _ := lineUp(t, locks, 2, lockfence.Shared())
	must(t, holder.Release(background))
	handOver(t, s, writer)
	needsNewerModule(readers[1]())
	releaseEach(t, readers[:1])
	equal(t, refusals.Load(), 1)
}

func TestAnUnlimitedWaitOutlastsTheRefusalsOfAServerThatItHasJustReached(t *testing.T) {
	s := startServer(t)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	var requests atomic.Int64
	locks := hookedLocks(t, redis.Options{Addr: s.address}, "before New", func(context.Context, redis.Cmder, redis.ProcessHook) error {
		if requests.Add(1) == 5 {
			cancel()
		}
		return errorReply("QUARANTINE this server grants no locks yet")
	})
	_, err := locks.Acquire(ctx, "a", lockfence.TTL(time.Millisecond))
	failsWith(t, err, lockfence.ErrUnavailable, context.Canceled)
}
