package lockfence

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// Info is a snapshot of a held lock. If the lock has several holders, it describes the first.
type Info struct {
	Holder  string        // the holder's name, "host:pid" by default
	Token   int64         // the holder's fencing token; never use it for your own writes
	Mode    string        // "exclusive", "shared", or "limit" for a semaphore
	Limit   int           // the maximum number of holders, or 0 for a shared lock
	Holders int           // the current number of holders
	Waiters int           // the length of the server's queue, which has at most one waiter per Lockfence
	TTL     time.Duration // the time until the earliest lease expires, unless it is renewed
	HeldFor time.Duration // the time since the holder acquired the lock
}

// Info looks up who holds the named lock. It returns nil and no error if the lock is free, and [ErrUnavailable] if the
// server does not answer.
func (l *Lockfence) Info(ctx context.Context, name string) (*Info, error) {
	if err := checkNames([]string{name}); err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, ended(ctx)
	}
	var reply any
	asking := start(ctx, func() (err error) {
		reply, err = l.server.ask(ctx, "LOCK.INFO", name).Result()
		return err
	})
	if !asking.await(ctx) {
		return nil, unanswered(ctx)
	}
	if asking.err != nil && !errors.Is(asking.err, redis.Nil) {
		return nil, asking.err
	}
	fields := asMap(reply)
	if fields["state"] != "held" {
		return nil, nil
	}
	// A field that does not apply is null.
	number := func(field string) int64 {
		value, _ := fields[field].(int64)
		return value
	}
	mode, _ := fields["mode"].(string)
	holder, _ := fields["owner"].(string)
	if slash := strings.LastIndexByte(holder, '/'); slash >= 0 {
		holder = holder[:slash]
	}
	return &Info{
		Holder:  holder,
		Token:   number("token"),
		Mode:    mode,
		Limit:   int(number("limit")),
		Holders: int(number("holders")),
		Waiters: int(number("waiters")),
		TTL:     time.Duration(number("ttl-ms")) * time.Millisecond,
		HeldFor: time.Duration(number("held-ms")) * time.Millisecond,
	}, nil
}

// asMap reads a map of RESP3, or the list that stands for it in RESP2.
func asMap(reply any) map[any]any {
	if fields, ok := reply.(map[any]any); ok {
		return fields
	}
	list, _ := reply.([]any)
	fields := map[any]any{}
	for pair := range slices.Chunk(list, 2) {
		fields[pair[0]] = pair[len(pair)-1]
	}
	return fields
}
