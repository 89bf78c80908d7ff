package lockfence_test

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

// setup is a client in the making.
type setup struct {
	redis.UniversalOptions
	primary *server
	steps   []func(*testing.T, redis.UniversalClient) // for the new client, before New
	prefix  string
	wire    *wire    // nil unless the test can lose replies
	breaker *breaker // nil unless the test can refuse requests
}

func (s *setup) addHook(h hook) {
	s.steps = append(s.steps, func(_ *testing.T, client redis.UniversalClient) { client.AddHook(h) })
}

// option is one choice of a user. Options of the same kind exclude each other.
type option struct {
	kind, name string
	apply      func(*setup)
}

// newest_test.go adds the options that the oldest go-redis lacks.
var driverOptions = []option{
	{"protocol", "RESP2", func(s *setup) { s.Protocol = 2 }},
	{"timeout", "no timeout", func(s *setup) { s.ReadTimeout, s.WriteTimeout = -1, -1 }},
	{"timeout", "a short timeout", func(s *setup) { s.ReadTimeout, s.PoolTimeout = time.Second, patience }},
	{"context", "the context's timeout", func(s *setup) { s.ContextTimeoutEnabled = true }},
	{"buffers", "small buffers", func(s *setup) { s.ReadBufferSize, s.WriteBufferSize = 64, 64 }},
	{"pool", "a pool of one", func(s *setup) { s.PoolSize = 1 }},
	{"pool", "a FIFO pool that refills", func(s *setup) { s.PoolFIFO, s.MinIdleConns = true, 2 }},
	{"dialer", "a Dialer that loses replies", func(s *setup) {
		s.wire = new(wire)
		s.Dialer = s.wire.dial
	}},
	{"prefix", "a key prefix", func(s *setup) {
		s.prefix = "app:"
		s.steps = append(s.steps, func(_ *testing.T, client redis.UniversalClient) { client.AddHook(keyPrefix(s.prefix)) })
	}},
	{"delay", "a hook that delays", func(s *setup) {
		s.addHook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			time.Sleep(time.Millisecond)
			return next(ctx, command)
		})
	}},
	{"breaker", "a hook that refuses", func(s *setup) {
		s.breaker = new(breaker)
		s.addHook(func(ctx context.Context, command redis.Cmder, next redis.ProcessHook) error {
			if err := s.breaker.Allow(); err != nil {
				return err
			}
			return next(ctx, command)
		})
	}},
}

// keyPrefix is a user's hook that knows where the first key of a command is. The tests' keys begin with a brace.
type keyPrefix string

func (p keyPrefix) addTo(command redis.Cmder) {
	words, place := command.Args(), 1
	if strings.HasPrefix(command.Name(), "eval") {
		place = 3
	}
	if place < len(words) && strings.HasPrefix(fmt.Sprint(words[place]), "{") {
		words[place] = fmt.Sprint(string(p), words[place])
	}
}

func (p keyPrefix) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		p.addTo(command)
		return next(ctx, command)
	}
}

func (p keyPrefix) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, commands []redis.Cmder) error {
		for _, command := range commands {
			p.addTo(command)
		}
		return next(ctx, commands)
	}
}

func (keyPrefix) DialHook(next redis.DialHook) redis.DialHook { return next }

func TestAFencedCommandEqualsThePlainOneWithEachPairOfOptions(t *testing.T) {
	single := startServer(t)
	sentinel := startBare(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", single.port))
	node := startCluster(t, 1)[0]
	options := append([]option{
		{"topology", "Sentinel", func(s *setup) { s.Addrs, s.MasterName = []string{sentinel.address}, "main" }},
		{"topology", "a cluster", func(s *setup) { s.Addrs, s.IsClusterMode, s.primary = []string{node.address}, true, node }},
	}, driverOptions...)
	for i, first := range options {
		for _, second := range options[i+1:] {
			if first.kind == second.kind {
				continue
			}
			t.Run(first.name+", "+second.name, func(t *testing.T) {
				s := &setup{UniversalOptions: redis.UniversalOptions{Addrs: []string{single.address}}, primary: single}
				first.apply(s)
				second.apply(s)
				c := s.connect(t)
				c.compareWrites(t)
				c.compareCalls(t)
				c.compareTransactions(t)
				c.compareCrowds(t)
				c.compareFailures(t)
				c.checkCleanup(t)
			})
		}
	}
}

// comparison sends plain commands to one key, and fenced commands to another.
type comparison struct {
	*setup
	client redis.UniversalClient
	lock   *lockfence.Lock
	plain  string
	fenced string // with the prefix, which a hook does not add inside a fenced command
}

func (s *setup) connect(t *testing.T) *comparison {
	client := redis.NewUniversalClient(&s.UniversalOptions)
	for _, step := range s.steps {
		step(t, client)
	}
	tag := "{" + t.Name() + "}"
	lock := take(t, locksOn(t, client, anHour), tag)
	equal(t, s.primary.count(s.prefix+tag, "holders"), 1)
	return &comparison{setup: s, client: client, lock: lock, plain: tag + "plain", fenced: s.prefix + tag + "fenced"}
}

func same(t *testing.T, what, fenced, plain any) {
	t.Helper()
	if !reflect.DeepEqual(fenced, plain) {
		t.Fatalf("%.40v: got %.80v (%T), but the plain command gives %.80v (%T)", what, fenced, fenced, plain, plain)
	}
}

// compareData also deletes the data.
func (c *comparison) compareData(t *testing.T, what any) {
	t.Helper()
	same(t, what, c.primary.do(t, "DUMP", c.fenced), c.primary.do(t, "DUMP", c.prefix+c.plain))
	c.primary.do(t, "DEL", c.fenced, c.prefix+c.plain)
}

type encodable struct{}

func (encodable) MarshalBinary() ([]byte, error) { return []byte{0xff, 0}, nil }

func (c *comparison) compareWrites(t *testing.T) {
	for _, value := range []any{"é\r\n", []byte{0xff, 0}, nil, 0.1, true, time.Unix(1, 2), encodable{}, strings.Repeat("x", 40_000)} {
		must(t, c.client.Set(background, c.plain, value, 0).Err())
		must(t, c.lock.Write(background, c.fenced, value, 0))
		same(t, value, c.lock.Call(background, "GET", c.fenced).Val(), c.client.Do(background, "GETEX", c.plain).Val())
	}
	c.compareData(t, "writes")
}

// on puts a key after the name of a command.
func on(key string, command []any) []any { return append([]any{command[0], key}, command[1:]...) }

func (c *comparison) compareCalls(t *testing.T) {
	for _, commands := range [][][]any{
		{{"GET"}, {"INCRBY", int64(1) << 60}, {"SET", "text", "NX"}, {"SET", "text"}, {"INCR"}},
		{{"HSET", "field", ""}, {"HGETALL"}, {"HMGET", "field", "missing"}, {"GET"}},
		{{"ZADD", 1.5, "member"}, {"ZINCRBY", 1, "member"}, {"ZRANGE", 0, -1, "WITHSCORES"}},
		{{"SMEMBERS"}, {"SADD", "member"}, {"SMEMBERS"}},
	} {
		for _, command := range commands {
			plain, fenced := c.client.Do(background, on(c.plain, command)...), c.lock.Call(background, on(c.fenced, command)...)
			same(t, command, fenced.Val(), plain.Val())
			same(t, command, fenced.Err(), plain.Err())
		}
		c.compareData(t, commands)
	}
}

// A transaction's replies are those of RESP2, so these commands reply alike in both protocols.
func (c *comparison) compareTransactions(t *testing.T) {
	var commands [][]any
	pipeline := c.client.TxPipeline()
	for _, command := range [][]any{{"RPUSH", []byte{0xff, 0}, 0.1, encodable{}}, {"LSET", 1, true}, {"LRANGE", 0, -1}, {"LINDEX", 9}} {
		commands = append(commands, on(c.fenced, command))
		pipeline.Do(background, on(c.plain, command)...)
	}
	results, err := pipeline.Exec(background)
	failsWith(t, err, redis.Nil)
	var plain []any
	for _, result := range results {
		plain = append(plain, result.(*redis.Cmd).Val())
	}
	fenced, err := c.lock.Transaction(background, commands...)
	must(t, err)
	same(t, "a transaction", fenced, plain)
	c.compareData(t, "a transaction")
}

// Each caller must get the reply to its own request.
func (c *comparison) compareCrowds(t *testing.T) {
	plain, called, transacted := make([]string, 6), make([]string, 6), make([]string, 6)
	crowd(len(plain), func(i int) {
		command := []any{"HINCRBY", i, i}
		plain[i] = fmt.Sprint(c.client.Do(background, on(c.plain, command)...).Result())
		called[i] = fmt.Sprint(c.lock.Call(background, on(c.fenced, command)...).Result())
		transacted[i] = fmt.Sprint(c.lock.Transaction(background, on(c.fenced, command)))
	}).Wait()
	same(t, "concurrent calls", called, plain)
	for i, replies := range transacted {
		equal(t, replies, fmt.Sprintf("[%d] <nil>", 2*i))
	}
	c.primary.do(t, "DEL", c.fenced, c.prefix+c.plain)
}

func (c *comparison) compareFailures(t *testing.T) {
	writes := []func() error{
		func() error { return c.lock.Write(background, c.fenced, 1000, 0) },
		func() error { return c.lock.Call(background, "INCRBY", c.fenced, 1000).Err() },
		func() error { _, err := c.lock.Transaction(background, []any{"INCRBY", c.fenced, 1000}); return err },
	}
	if c.breaker != nil {
		c.breaker.isOpen.Store(true)
		failsWith(t, c.client.Incr(background, c.plain).Err(), errOpen)
		for _, write := range writes {
			failsWith(t, write(), errOpen, lockfence.ErrUnavailable, lockfence.ErrNotRun)
		}
		c.breaker.isOpen.Store(false)
		equal(t, c.primary.admin.Exists(background, c.fenced).Val(), 0)
	}
	// Here the plain command differs: go-redis sends it again.
	if c.wire != nil {
		for _, write := range writes {
			c.wire.loseReplyTo("\r\n1000\r\n")
			isInDoubt(t, write())
		}
		equal(t, c.primary.do(t, "GET", c.fenced), "3000")
	}
}

func (c *comparison) checkCleanup(t *testing.T) {
	must(t, c.lock.Release(background))
	equal(t, c.primary.count(c.prefix+c.lock.Name(), "holders"), 0)
	eventually(t, "each connection is back in the pool", func() bool {
		stats := c.client.PoolStats()
		return stats.IdleConns == stats.TotalConns
	})
}
