package lockfence

import (
	"context"
	"encoding"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// Write is go-redis's Set, but returns [ErrFenced] once another client has had the lock. The expiration may be 0 or
// [redis.KeepTTL]. A write never runs twice. After [ErrUnavailable] without [ErrNotRun], it may or may not have run.
func (l *Lock) Write(ctx context.Context, key string, value any, expiration time.Duration) error {
	return l.guard().write(ctx, key, value, expiration)
}

// Call is go-redis's Do for any data command, fenced and run at most once as [Lock.Write] is.
func (l *Lock) Call(ctx context.Context, command ...any) *redis.Cmd {
	return l.guard().call(ctx, command)
}

// Transaction checks every token and runs the commands in one step, or returns [ErrFenced] and changes nothing. It returns
// the commands' replies. As in MULTI, a command's own error does not undo the commands before it: see [PartlyAppliedError].
// A transaction never runs twice. After [ErrUnavailable] without [ErrNotRun], it may or may not have run.
func (h *hold) Transaction(ctx context.Context, commands ...[]any) ([]any, error) {
	return h.guard().commit(ctx, h.renewals, scriptCall{mode: "lock", commands: commands})
}

// guard is the keys that check a hold's tokens: its locks, or their fences on another server.
type guard struct {
	hold   *hold
	server *server
	prefix string // empty for the locks
}

func (h *hold) guard() guard { return guard{hold: h, server: h.server} }

func (g guard) keyOf(r *renewal) string {
	if g.prefix == "" {
		return r.name // the hooks make it the key
	}
	return g.prefix + r.key
}

func (g guard) write(ctx context.Context, key string, value any, expiration time.Duration) error {
	only := g.hold.renewals[0]
	words, err := withExpiration([]any{"FENCE.WRITE", g.keyOf(only), only.token, key, value}, expiration)
	if err != nil {
		return err
	}
	return g.send(ctx, only, request{words: words}).Err()
}

func (g guard) call(ctx context.Context, command []any) *redis.Cmd {
	only := g.hold.renewals[0]
	return g.send(ctx, only, request{words: append([]any{"FENCE.CALL", g.keyOf(only), only.token}, command...)})
}

func withExpiration(words []any, expiration time.Duration) ([]any, error) {
	switch {
	case expiration == 0:
		return words, nil
	case expiration == redis.KeepTTL:
		return append(words, "KEEPTTL"), nil
	case expiration < time.Millisecond:
		return nil, fmt.Errorf("lockfence: the expiration must be 0, redis.KeepTTL or at least 1ms, not %v", expiration)
	}
	return append(words, "PX", expiration.Milliseconds()), nil
}

// send waits for go-redis even if ctx ends. If it returned earlier, the write could run after the caller's next one.
func (g guard) send(ctx context.Context, first *renewal, r request) *redis.Cmd {
	if err := g.hold.checkUsable(ctx); err != nil {
		return redis.NewCmdResult(nil, err)
	}
	r.lock = g.keyOf(first)
	r.writesThrough, _ = g.server.poolOf(ctx, r.lock) // send reports the failure
	reply := g.server.send(ctx, r)
	switch err := reply.Err(); {
	case errors.Is(err, ErrFenced) && !g.lacksFence(err):
		g.hold.end(&LostError{Name: first.name, Reason: Overtaken, detail: err})
		reply.SetErr(fmt.Errorf("%w: %w", err, &LostError{Name: first.name, Reason: Overtaken}))
	case mayHaveRun(err) && !r.isRepeatable:
		reply.SetErr(inDoubt(err, r.words))
	case errors.Is(err, context.Canceled) && ctx.Err() != nil:
		reply.SetErr(ended(ctx))
	}
	return reply
}

// lacksFence tells a rejection that shows no later holder: the fence has expired, or a proxy has chosen another shard.
func (g guard) lacksFence(rejection error) bool {
	_, reason := errorReply(rejection)
	return g.prefix != "" && strings.HasPrefix(reason, "there is no lock or fence")
}

// inDoubt explains a write that go-redis began to send. It did not finish if a value cannot be encoded.
func inDoubt(failure error, words []any) error {
	for _, word := range words {
		if value, ok := word.(encoding.BinaryMarshaler); ok && !isFromNetwork(failure) {
			if _, err := value.MarshalBinary(); err != nil {
				return fmt.Errorf("lockfence: the write was not sent, because a %T cannot be encoded: %w", word, err)
			}
		}
	}
	return fmt.Errorf("%w; the write may or may not have run", failure)
}

// checkUsable lets a lost lock pass: the fence decides about its writes.
func (h *hold) checkUsable(ctx context.Context) error {
	if cause := context.Cause(h.ctx); errors.Is(cause, ErrReleased) {
		return cause
	}
	if ctx.Err() != nil {
		return ended(ctx)
	}
	return nil
}
