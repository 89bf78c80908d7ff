//go:build !oldest

package lockfence_test

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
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
	Frees      []int64
	Waits      int64
	Ends       []int64
	Places     int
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

// applies leaves out quorums and locks without renewal, which this library lacks.
func (d decision) applies() bool { return len(d.Grants) == 1 && d.Renews == nil }

func TestTheSharedDecisions(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../conformance/shared/decisions.json")
	must(t, err)
	var table struct{ Cases []decision }
	must(t, json.Unmarshal(text, &table))
	cases := slices.DeleteFunc(table.Cases, func(d decision) bool { return !d.applies() })
	equal(t, len(cases) > 25, true)
	for _, d := range cases {
		t.Run(d.Name, func(t *testing.T) {
			client := redis.NewClient(&redis.Options{})
			server := &scripted{decision: d, counts: map[string]int64{}, placeEnds: map[any]int64{}}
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

	mutex     sync.Mutex
	counts    map[string]int64
	holder    any // the owner that has the lease
	granted   int64
	placeEnds map[any]int64 // by owner
	places    int
}

func (s *scripted) play(t *testing.T, client *redis.Client) {
	s.start = time.Now()
	at := func(ms int64) { time.Sleep(time.Until(s.start.Add(time.Duration(ms) * time.Millisecond))) }
	defer time.Sleep(time.Minute) // for releases in the background
	locks, err := lockfence.New(client, lockfence.TTL(10*time.Second))
	must(t, err)
	acquire, ctx := locks.TryAcquire, background
	if s.Waits > 0 {
		acquire, ctx = locks.Acquire, within(t, time.Duration(s.Waits)*time.Millisecond)
	}
	lock, err := acquire(ctx, "a")
	if ended := time.Since(s.start).Milliseconds(); s.Ends != nil && (ended < s.Ends[0] || ended > s.Ends[1]) {
		t.Errorf("the result came at %d, not within %d", ended, s.Ends)
	}
	if s.Places > 0 {
		equal(t, s.places, s.Places)
	}
	if s.Result == "held" || s.Result == "unavailable" {
		equal(t, err != nil, true)
		equal(t, errors.Is(err, lockfence.ErrHeld), s.Result == "held")
		equal(t, errors.Is(err, lockfence.ErrUnavailable), s.Result == "unavailable" && s.Grants[0] != "NOPERM no permission")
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

// answer returns the reply as the table writes it, and when it is read.
func (s *scripted) answer(request string, words []any) (reply any, readAt int64) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	now := time.Since(s.start).Milliseconds()
	s.counts[request]++
	if s.Loses != nil && s.granted < s.Loses[0] && now >= s.Loses[0] {
		s.holder = nil
	}
	delay := int64(10)
	if i := slices.IndexFunc(s.Rules, func(r rule) bool {
		return r.Request == request && now >= r.From && (r.Until == 0 || now < r.Until) && (r.First == 0 || s.counts[request] <= r.First)
	}); i >= 0 {
		reply, delay = s.Rules[i].Reply, max(s.Rules[i].Delay, delay)
	}
	switch {
	case request == "acquire":
		reply, now = s.acquire(reply, words, now)
	case reply != nil:
	case request == "info":
		reply = "NOPERM no permission"
	case request == "check" && s.holder == nil:
		reply = "FENCED token 7 is stale"
	case request == "check" || s.holder == words[2]:
		reply = 1.0
	default:
		reply = 0.0
	}
	if request == "release" && (reply == 0.0 || reply == 1.0) {
		delete(s.placeEnds, words[2])
		if s.holder == words[2] {
			s.holder = nil
		}
	}
	readAt = now + delay
	// synctest cannot stop the client's timers, so a stall only delays its replies.
	if s.Stalls != nil && readAt >= s.Stalls[0] {
		readAt = max(readAt, s.Stalls[1])
	}
	return reply, readAt
}

// acquire returns the reply, which a rule may have set, and when the server sends it.
func (s *scripted) acquire(reply any, words []any, now int64) (any, int64) {
	owner, wait, keep := words[2], numberAfter("WAIT", words), numberAfter("KEEP", words)
	answered := now
	if reply == nil {
		if reply = s.Grants[0]; s.Frees != nil && now+wait < s.Frees[0] {
			reply = "held"
		} else if s.Frees != nil {
			answered = max(now, s.Frees[0])
		}
	}
	if _, isToken := reply.(float64); isToken {
		s.holder, s.granted = owner, answered
	}
	if reply == "held" {
		answered += wait
	}
	if reply == "held" && keep > 0 {
		if now >= s.placeEnds[owner] {
			s.places++
		}
		s.placeEnds[owner] = now + keep
	}
	return reply, answered
}

func (s *scripted) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, command redis.Cmder) error {
		words := command.Args()
		_, request, _ := strings.Cut(command.Name(), ".")
		reply, readAt := s.answer(request, words)
		if reply == "silent" {
			time.Sleep(5 * time.Second) // the default ReadTimeout
			return os.ErrDeadlineExceeded
		}
		time.Sleep(time.Until(s.start.Add(time.Duration(readAt) * time.Millisecond)))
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
