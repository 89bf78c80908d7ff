package lockfence_test

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// decision is a case of the table that all libraries share, which describes its own format. Times are in ms.
type decision struct {
	Name       string
	Grants     []any
	Loses      []int64
	Rules      []rule
	Renews     *bool
	Stalls     []int64
	Result     any
	HeldAt     int64 `json:"held_at"`
	LostAt     int64 `json:"lost_at"`
	ReleasesAt int64 `json:"releases_at"`
	Released   string
	Releases   []int
}

type rule struct {
	Request                   string
	Reply                     any
	Delay, From, Until, First int64
}

// applies leaves out quorums and locks without renewal, which this library lacks, and stalls, which synctest cannot make.
func (d decision) applies() bool {
	return len(d.Grants) == 1 && d.Renews == nil && d.Stalls == nil
}

func TestTheSharedDecisions(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../conformance/shared/decisions.json")
	must(t, err)
	var table struct{ Cases []decision }
	must(t, json.Unmarshal(text, &table))
	cases := slices.DeleteFunc(table.Cases, func(d decision) bool { return !d.applies() })
	equal(t, len(cases) > 10, true)
	for _, d := range cases {
		t.Run(d.Name, func(t *testing.T) {
			client := redis.NewClient(&redis.Options{})
			server := &scripted{decision: d, counts: map[string]int64{}}
			client.AddHook(server)
			t.Cleanup(func() { client.Close() })
			synctest.Test(t, func(t *testing.T) { server.play(t, client) })
		})
	}
}

// scripted answers in place of a server: no request leaves the hook.
type scripted struct {
	decision
	start time.Time

	mutex    sync.Mutex
	counts   map[string]int64
	hasLease bool
}

func (s *scripted) play(t *testing.T, client *redis.Client) {
	s.start = time.Now()
	at := func(ms int64) { time.Sleep(time.Until(s.start.Add(time.Duration(ms) * time.Millisecond))) }
	defer time.Sleep(time.Minute) // for releases in the background
	locks, err := lockfence.New(client, lockfence.TTL(10*time.Second))
	must(t, err)
	lock, err := locks.TryAcquire(background, "a")
	if kind, isRefused := map[any]error{"held": lockfence.ErrHeld, "unavailable": lockfence.ErrUnavailable}[s.Result]; isRefused {
		failsWith(t, err, kind)
	} else {
		must(t, err)
		defer lock.Release(background)
		equal[any](t, float64(lock.Token()), s.Result)
	}
	if s.HeldAt > 0 {
		at(s.HeldAt)
		must(t, lock.Context().Err())
	}
	if s.LostAt > 0 {
		at(s.LostAt)
		failsWith(t, context.Cause(lock.Context()), lockfence.ErrLost)
	}
	if s.ReleasesAt > 0 {
		at(s.ReleasesAt)
		kind := map[string]error{"not held": lockfence.ErrLost, "unconfirmed": lockfence.ErrUnavailable}[s.Released]
		equal(t, errors.Is(lock.Release(background), kind), true)
	}
	if s.Releases != nil {
		at(30_000)
		s.mutex.Lock()
		defer s.mutex.Unlock()
		equal(t, s.counts["release"] >= int64(s.Releases[0]), true)
	}
}

// answer returns the reply as the table writes it, and its delay.
func (s *scripted) answer(request string) (reply any, delay int64) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	now := time.Since(s.start).Milliseconds()
	s.counts[request]++
	s.hasLease = s.hasLease && (s.Loses == nil || now < s.Loses[0])
	delay = 10
	if i := slices.IndexFunc(s.Rules, func(r rule) bool {
		return r.Request == request && now >= r.From && (r.Until == 0 || now < r.Until) && (r.First == 0 || s.counts[request] <= r.First)
	}); i >= 0 {
		reply, delay = s.Rules[i].Reply, max(s.Rules[i].Delay, delay)
	}
	switch {
	case request == "acquire":
		if reply == nil {
			reply = s.Grants[0]
		}
		_, s.hasLease = reply.(float64)
	case reply != nil:
	case s.hasLease:
		reply, s.hasLease = 1.0, request != "release"
	case request == "check":
		reply = "FENCED token 7 is stale"
	default:
		reply = 0.0
	}
	return reply, delay
}

type errorReply string

func (e errorReply) Error() string { return string(e) }
func (errorReply) RedisError()     {}

func (s *scripted) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	requests := map[string]string{"lock.acquire": "acquire", "lock.extend": "extend", "fence.check": "check", "lock.release": "release"}
	return func(_ context.Context, command redis.Cmder) error {
		if slices.Contains(command.Args(), "KEEP") {
			return errorReply("ERR KEEP keep-ms must be positive")
		}
		reply, delay := s.answer(requests[command.Name()])
		if reply == "silent" {
			time.Sleep(5 * time.Second) // the default ReadTimeout
			return os.ErrDeadlineExceeded
		}
		time.Sleep(time.Duration(delay) * time.Millisecond)
		if number, ok := reply.(float64); ok {
			command.(interface{ SetVal(any) }).SetVal(int64(number))
			return nil
		}
		if reply == "held" {
			return redis.Nil
		}
		return errorReply(reply.(string))
	}
}

func (*scripted) DialHook(redis.DialHook) redis.DialHook {
	return func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("a scripted server has no socket")
	}
}

func (*scripted) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}
