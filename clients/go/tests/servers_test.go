package lockfence_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"go.uber.org/goleak"

	"lockfence.invalid/lockfence"
)

// patience is for a result that must come.
const patience = time.Minute

var background = context.Background()

// TestMain starts the server of the examples, and fails if a goroutine outlives the tests.
func TestMain(m *testing.M) {
	logging.Disable()
	folder, err := os.MkdirTemp("", "lockfence-go-")
	if err != nil {
		log.Fatal(err)
	}
	s := newServer(folder, withModule())
	if err := s.start(); err != nil {
		log.Fatal(err)
	}
	os.Setenv("REDIS_ADDR", s.address)
	code := m.Run()
	s.kill()
	os.RemoveAll(folder)
	if code == 0 && !becomes(func() bool { return goleak.Find() == nil }) {
		log.Fatal(goleak.Find())
	}
	os.Exit(code)
}

type server struct {
	folder  string
	port    int
	address string
	config  []string
	process *exec.Cmd
	admin   *redis.Client
}

func serverProgram() string { return cmp.Or(os.Getenv("REDIS_SERVER"), "redis-server") }

func withModule() string { return "loadmodule " + os.Getenv("LOCKFENCE_MODULE") }

func newServer(folder string, config ...string) *server {
	port := freePort()
	return &server{folder: folder, port: port, address: fmt.Sprint("127.0.0.1:", port), config: config}
}

// startServer also marks the test as parallel.
func startServer(t *testing.T, config ...string) *server {
	t.Parallel()
	return startBare(t, append([]string{withModule()}, config...)...)
}

func startBare(t *testing.T, config ...string) *server {
	t.Helper()
	s := newServer(t.TempDir(), config...)
	must(t, s.start())
	t.Cleanup(s.kill)
	return s
}

func (s *server) start() error {
	lines := append([]string{fmt.Sprint("port ", s.port), "bind 127.0.0.1", "dir " + s.folder, "logfile log"}, s.config...)
	file := filepath.Join(s.folder, "server.conf")
	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		return err
	}
	s.process = exec.Command(serverProgram(), file)
	if strings.HasPrefix(lines[len(lines)-1], "sentinel ") {
		s.process.Args = append(s.process.Args, "--sentinel")
	}
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.process.Start(); err != nil {
		return err
	}
	s.admin = redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: patience, DialerRetries: 1, PoolSize: 1000})
	if !becomes(func() bool { return s.admin.Ping(background).Err() == nil }) {
		s.kill()
		written, _ := os.ReadFile(filepath.Join(s.folder, "log"))
		return fmt.Errorf("the server does not answer (use ./run-tests):\n%s", written)
	}
	return nil
}

func (s *server) pause()  { s.process.Process.Signal(syscall.SIGSTOP) }
func (s *server) resume() { s.process.Process.Signal(syscall.SIGCONT) }

func (s *server) kill() {
	s.process.Process.Kill()
	s.process.Wait()
	s.admin.Close()
}

// locks has a client of its own, with the default settings.
func (s *server) locks(t *testing.T, options ...lockfence.Option) *lockfence.Lockfence {
	return locksOn(t, redis.NewClient(&redis.Options{Addr: s.address}), options...)
}

func locksOn(t *testing.T, client redis.UniversalClient, options ...lockfence.Option) *lockfence.Lockfence {
	t.Cleanup(func() { client.Close() })
	locks, err := lockfence.New(client, options...)
	must(t, err)
	return locks
}

// count returns a number from LOCK.INFO.
func (s *server) count(name, field string) int64 {
	reply, err := s.admin.Do(background, "LOCK.INFO", name).Result()
	if err == redis.Nil {
		return 0
	} else if err != nil {
		return -1
	}
	number, _ := reply.(map[any]any)[field].(int64)
	return number
}

func (s *server) await(t *testing.T, name, field string, number int64) {
	t.Helper()
	eventually(t, fmt.Sprint(name, " has ", number, " ", field), func() bool { return s.count(name, field) == number })
}

// calls returns how often the server has run a command.
func (s *server) calls(command string) (calls int) {
	fmt.Sscanf(s.admin.InfoMap(background, "commandstats").Item("Commandstats", "cmdstat_"+command), "calls=%d", &calls)
	return calls
}

// refusals returns how often the server has replied with this error code.
func (s *server) refusals(code string) (count int) {
	fmt.Sscanf(s.admin.InfoMap(background, "errorstats").Item("Errorstats", "errorstat_"+code), "count=%d", &count)
	return count
}

// info returns a number from INFO.
func (s *server) info(section, field string) (number int) {
	_, rest, _ := strings.Cut(s.admin.Info(background, section).Val(), "\n"+field+":")
	fmt.Sscan(rest, &number)
	return number
}

func (s *server) do(t *testing.T, words ...any) any {
	t.Helper()
	reply, err := s.admin.Do(background, words...).Result()
	must(t, err)
	return reply
}

// The files stay open until the process ends.
var portLeases sync.Map

// freePort returns a port that no other test takes. The lease is a lock on a file, as in crates/testkit.
func freePort() int {
	folder := filepath.Join(os.TempDir(), fmt.Sprint("lockfence-ports-", os.Geteuid()))
	os.MkdirAll(folder, 0o777)
	for range 1000 {
		port := 11_000 + rand.N(21_000)
		lease, err := os.OpenFile(filepath.Join(folder, fmt.Sprint(port)), os.O_CREATE|os.O_WRONLY, 0o666)
		if err != nil {
			continue
		}
		if syscall.Flock(int(lease.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil && isUnused(port) {
			portLeases.Store(port, lease)
			return port
		}
		lease.Close()
	}
	panic("no free port; the leases are in " + folder)
}

// isUnused does not listen: a server that another test starts meanwhile would hold the socket until its exec.
func isUnused(port int) bool {
	connection, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))
	if err == nil {
		connection.Close()
	}
	return err != nil
}

func becomes(check func() bool) bool {
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if check() {
			return true
		}
	}
	return false
}

func eventually(t *testing.T, what string, check func() bool) {
	t.Helper()
	if !becomes(check) {
		t.Fatal("this did not happen: ", what)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// failsWith also checks that the error matches no other of the library's errors.
func failsWith(t *testing.T, err error, kinds ...error) {
	t.Helper()
	wanted := errors.Join(kinds...)
	for _, kind := range append(kinds, lockfence.ErrHeld, lockfence.ErrLost, lockfence.ErrFenced, lockfence.ErrUnavailable,
		lockfence.ErrPartlyApplied, lockfence.ErrReleased, lockfence.ErrModule) {
		if errors.Is(err, kind) != errors.Is(wanted, kind) {
			t.Fatalf("got the error %v, want %q", err, kinds)
		}
	}
}

func isInDoubt(t *testing.T, err error) {
	t.Helper()
	failsWith(t, err, lockfence.ErrUnavailable)
	mentions(t, err, "may or may not have run")
	equal(t, errors.Is(err, lockfence.ErrNotRun), false)
}

func mentions(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want one with %q", err, text)
	}
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(background, limit)
	t.Cleanup(cancel)
	return ctx
}

// take acquires a lock, which the end of the test releases.
func take(t *testing.T, locks *lockfence.Lockfence, name string, options ...lockfence.Option) *lockfence.Lock {
	t.Helper()
	lock, err := locks.Acquire(within(t, patience), name, options...)
	must(t, err)
	t.Cleanup(func() { lock.Release(lock.Context()) })
	return lock
}

// later starts work, and returns a function that waits for its result.
func later[T any](work func() (T, error)) func() (T, error) {
	result := sync.OnceValues(work)
	go result()
	return result
}

// crowd starts so many goroutines.
func crowd(count int, work func(int)) *sync.WaitGroup {
	all := new(sync.WaitGroup)
	all.Add(count)
	for i := range count {
		go func() {
			defer all.Done()
			work(i)
		}()
	}
	return all
}

// queueFor starts a waiter, and returns a function that waits for its lock.
func queueFor(t *testing.T, locks *lockfence.Lockfence, name string, options ...lockfence.Option) func() *lockfence.Lock {
	ctx := within(t, patience)
	result := later(func() (*lockfence.Lock, error) { return locks.Acquire(ctx, name, options...) })
	return func() *lockfence.Lock {
		t.Helper()
		lock, err := result()
		must(t, err)
		t.Cleanup(func() { lock.Release(lock.Context()) })
		return lock
	}
}

// awaitLoss waits until the context of a lock or group is cancelled for this reason.
func awaitLoss(t *testing.T, ctx context.Context, reason lockfence.Reason) {
	t.Helper()
	eventually(t, "the context is cancelled", func() bool { return ctx.Err() != nil })
	failsWith(t, context.Cause(ctx), lockfence.ErrLost)
	var loss *lockfence.LostError
	errors.As(context.Cause(ctx), &loss)
	equal(t, loss.Reason, reason)
}

func long(t *testing.T) {
	if testing.Short() {
		t.Skip("a long test")
	}
}

const oldestDriver = "9.19.0"

// longOnEachDriver is for writes under faults. They also run on the oldest go-redis, which gets no other long test.
func longOnEachDriver(t *testing.T) {
	if redis.Version() != oldestDriver {
		long(t)
	}
}
