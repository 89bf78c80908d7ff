package lockfence

import (
	"context"
	"crypto/sha1"
	_ "embed"
	"encoding"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

//go:embed transaction.lua
var script string

var scriptHash = fmt.Sprintf("%x", sha1.Sum([]byte(script)))

// Write is go-redis's Set, but returns [ErrFenced] once another client has had the lock. The expiration may be 0 or
// [redis.KeepTTL]. A write never runs twice. After [ErrUnavailable] without [ErrNotRun], it may or may not have run.
func (l *Lock) Write(ctx context.Context, key string, value any, expiration time.Duration) error {
	words := []any{"FENCE.WRITE", l.Name(), l.Token(), key, value}
	switch {
	case expiration == redis.KeepTTL:
		words = append(words, "KEEPTTL")
	case expiration != 0:
		if expiration < time.Millisecond {
			return fmt.Errorf("lockfence: the expiration must be 0, redis.KeepTTL or at least 1ms, not %v", expiration)
		}
		words = append(words, "PX", expiration.Milliseconds())
	}
	return l.write(ctx, request{words: words}).Err()
}

// Call is go-redis's Do for any data command, fenced and run at most once as [Lock.Write] is.
func (l *Lock) Call(ctx context.Context, command ...any) *redis.Cmd {
	return l.write(ctx, request{words: append([]any{"FENCE.CALL", l.Name(), l.Token()}, command...)})
}

// Transaction checks every token and runs the commands in one step, or returns [ErrFenced] and changes nothing. It returns
// the commands' replies. As in MULTI, a command's own error does not undo the commands before it: see [PartlyAppliedError].
// A transaction never runs twice. After [ErrUnavailable] without [ErrNotRun], it may or may not have run.
func (h *hold) Transaction(ctx context.Context, commands ...[]any) ([]any, error) {
	arguments := []any{len(h.renewals)}
	for _, r := range h.renewals {
		arguments = append(arguments, r.name)
	}
	arguments = append(arguments, "lock", "")
	for _, r := range h.renewals {
		arguments = append(arguments, r.token)
	}
	for _, command := range commands {
		arguments = append(append(arguments, len(command)), command...)
	}
	reply := h.write(ctx, request{words: append([]any{"EVALSHA", scriptHash}, arguments...), isScript: true})
	if code, _ := errorReply(reply.Err()); code == "NOSCRIPT" {
		reply = h.write(ctx, request{words: append([]any{"EVAL", script}, arguments...), isScript: true})
	}
	replies, err := reply.Slice()
	if len(replies) <= len(commands) {
		return replies, err
	}
	if err := h.confirm(ctx, replies[len(commands)]); err != nil {
		return nil, err
	}
	return replies[:len(commands)], nil
}

// write waits for go-redis even if ctx ends. If it returned earlier, the write could run after the caller's next one.
func (h *hold) write(ctx context.Context, r request) *redis.Cmd {
	if err := h.checkUsable(ctx); err != nil {
		return redis.NewCmdResult(nil, err)
	}
	r.lock = h.renewals[0].name
	r.writesThrough, _ = h.server.poolOf(ctx, r.lock) // send reports the failure
	reply := h.server.send(ctx, r)
	switch err := reply.Err(); {
	case errors.Is(err, ErrFenced):
		h.end(&LostError{Name: r.lock, Reason: Overtaken, detail: err})
		reply.SetErr(fmt.Errorf("%w: %w", err, &LostError{Name: r.lock, Reason: Overtaken}))
	case mayHaveRun(err):
		reply.SetErr(inDoubt(err, r.words))
	case errors.Is(err, context.Canceled) && ctx.Err() != nil:
		reply.SetErr(ended(ctx))
	}
	return reply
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
	if context.Cause(h.ctx) == ErrReleased {
		return ErrReleased
	}
	if ctx.Err() != nil {
		return ended(ctx)
	}
	return nil
}
