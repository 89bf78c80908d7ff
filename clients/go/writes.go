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

// Write sets a key, provided that the lock's token is still valid. As in go-redis's Set, an expiration of 0 means that
// the key does not expire, and [redis.KeepTTL] keeps its current TTL.
//
// It returns [ErrFenced] and changes nothing if the server rejects the token. If you released or detached the lock
// while you still held it, Write returns [ErrReleased]. If you lost the lock, Write still sends the command, even after
// Release, and the server checks the token. If ctx is already done, Write sends nothing and returns the context's error
// and cause.
//
// The library never runs a write twice. After [ErrUnavailable], you can retry if the error also matches [ErrNotRun].
// Otherwise the write may or may not have run, so first reacquire the lock and read the data under the new token.
func (l *Lock) Write(ctx context.Context, key string, value any, expiration time.Duration) error {
	return l.guard().write(ctx, key, value, expiration)
}

// Call runs a data command under the lock's token, as in Call(ctx, "HSET", key, field, value). Also use it for any read
// that a later write depends on.
//
// As with go-redis's Do, the result holds the reply or the error, which is [redis.Nil] for a null reply. The error is
// [ErrFenced] if the server rejects the token. See [Lock.Write] for when a failed command is safe to retry.
func (l *Lock) Call(ctx context.Context, command ...any) *redis.Cmd {
	return l.guard().call(ctx, command)
}

// Transaction runs several commands in one step, provided that each lock's fencing token is still valid. It returns
// their replies in order, in RESP2 form.
//
// It returns [ErrFenced] and changes nothing if any token is no longer valid. If a command fails after earlier ones
// have run, those are not rolled back, and the error is a [*PartlyAppliedError].
//
// The library never runs a transaction twice. After [ErrUnavailable], it may or may not have run, unless the error also
// matches [ErrNotRun].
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
