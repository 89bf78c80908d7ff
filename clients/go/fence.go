package lockfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/redis/go-redis/v9"
)

// Fence reads and writes data on a Redis server other than the lock's. That server rejects the commands once it has
// seen a newer fencing token. Create a Fence with [Lock.Fence]. It is safe for concurrent use.
//
// Its methods return the same errors as [Lock.Write], with one difference. If the fence's key has expired or is
// missing, the error matches [ErrFenced] but not [ErrLost], because the lock may still be held.
type Fence struct {
	guard      guard
	usesScript bool // for single commands too: the module's commands check only one fence, and only one of their own type
}

// FenceOption configures a call to [Lock.Fence].
type FenceOption func(*fenceOptions) error

type fenceOptions struct {
	expiry time.Duration // 0 for none
}

// FenceExpiry sets the TTL of the key in which [Lock.Fence] records the token, from 1 ms to 365 days. By default the
// key never expires, unless an earlier holder set an expiry. An expired fence rejects all commands, so choose a time
// much longer than you ever hold the lock.
func FenceExpiry(expiry time.Duration) FenceOption {
	return func(o *fenceOptions) error {
		o.expiry = expiry
		return checkDuration("FenceExpiry", expiry)
	}
}

// A proxy has its own words for it.
var lacksCommand = regexp.MustCompile(`(?i)^(ERR )?(unknown|unsupported) command`)

// Fence protects data on another Redis server, and returns a [Fence] to read and write it through. It records the
// lock's token on that server, which then rejects fenced commands from earlier holders. The fence's key is "fence:"
// followed by the lock's full key.
//
// The data argument identifies the server that stores your data: create it once, by calling [New] with a client for
// that server. The server needs Redis 6.2 or later, but not the module.
//
// Fence returns [ErrFenced] if that server has seen a newer token, [ErrUnavailable] if it does not answer, and
// [ErrLost] or [ErrReleased] if you no longer hold the lock. It also fails for a lock with [Shared] or [Limit].
func (h *hold) Fence(ctx context.Context, data *Lockfence, options ...FenceOption) (*Fence, error) {
	var chosen fenceOptions
	for _, change := range options {
		if err := change(&chosen); err != nil {
			return nil, err
		}
	}
	if data == nil {
		return nil, errors.New("lockfence: Fence needs the result of New for the client of your data, not nil")
	}
	if h.options.shared || h.options.limit > 0 {
		return nil, errors.New("lockfence: a Shared lock or one with a Limit has no fence elsewhere: its holders would reject each other")
	}
	f := &Fence{guard: guard{hold: h, server: data.server, prefix: "fence:"}, usesScript: len(h.renewals) > 1}
	advancing := start(ctx, func() error {
		// One by one, because their keys may be on different shards.
		for _, r := range h.renewals {
			// A fence may have expired, and a later holder's token with it. A lost lock must not create it again.
			if err := h.Err(); err != nil {
				return err
			}
			if err := f.advance(ctx, r, chosen.expiry); err != nil {
				return err
			}
		}
		return h.Err()
	})
	if !advancing.await(ctx) {
		return nil, cmp.Or(h.Err(), unanswered(ctx))
	}
	if advancing.err != nil {
		return nil, advancing.err
	}
	return f, nil
}

// advance raises one fence to its lock's token.
func (f *Fence) advance(ctx context.Context, r *renewal, expiry time.Duration) error {
	g := f.guard
	words, call := []any{"FENCE.ADVANCE", g.keyOf(r), r.token}, scriptCall{mode: "advance", isRepeatable: true}
	if expiry > 0 {
		words, call.option = append(words, "PX", expiry.Milliseconds()), expiry.Milliseconds()
	}
	if !g.server.lacksModule.Load() {
		reply := g.send(ctx, r, request{words: words, isRepeatable: true})
		if sent := keyAsSent(reply, g.keyOf(r)); sent != g.keyOf(r) {
			return fmt.Errorf("lockfence: a hook changes the fence's key to %q: give Fence a client without that hook", sent)
		}
		err := reply.Err()
		switch code, rest := errorReply(err); {
		case lacksCommand.MatchString(code + " " + rest):
			if err := g.server.noteMissingModule(ctx); err != nil {
				return err
			}
		case code == "NOPERM", code == "WRONGTYPE":
			// The user may only run scripts, or the fence is from before the server got the module.
		default:
			return err
		}
	}
	f.usesScript = true
	_, err := g.commit(ctx, []*renewal{r}, call)
	return err
}

// noteMissingModule also looks for a proxy that shards by key, which cannot route a script without keys.
func (s *server) noteMissingModule(ctx context.Context) error {
	if s.cluster == nil {
		err := s.send(ctx, request{words: []any{"EVAL", "return 1", 0}, isScript: true, isRepeatable: true}).Err()
		code, _ := errorReply(err)
		if err != nil && (code == "" || errors.Is(err, ErrUnavailable)) {
			return err
		}
		s.isBehindProxy.Store(err != nil && code != "NOPERM")
	}
	s.lacksModule.Store(true)
	return nil
}

// Write sets a key on the server that you passed to [Lock.Fence], or returns [ErrFenced] if that server rejects the
// lock's token. See [Lock.Write] for the expiration, and for when a failed write is safe to retry.
func (f *Fence) Write(ctx context.Context, key string, value any, expiration time.Duration) error {
	if !f.usesScript {
		return f.guard.write(ctx, key, value, expiration)
	}
	command, err := withExpiration([]any{"SET", key, value}, expiration)
	if err != nil {
		return err
	}
	return f.Call(ctx, command...).Err()
}

// Call runs a data command like [Lock.Call], but on the server that you passed to [Lock.Fence]. The result's error is
// [ErrFenced] if the fence rejects the token.
func (f *Fence) Call(ctx context.Context, command ...any) *redis.Cmd {
	if !f.usesScript {
		return f.guard.call(ctx, command)
	}
	replies, err := f.run(ctx, scriptCall{mode: callMode, commands: [][]any{command}})
	if err != nil {
		return redis.NewCmdResult(nil, err)
	}
	if len(replies) == 0 || replies[0] == nil {
		return redis.NewCmdResult(nil, redis.Nil)
	}
	return redis.NewCmdResult(replies[0], nil)
}

// Transaction runs several commands in one step on the server that you passed to [Lock.Fence], and returns their
// replies. It returns [ErrFenced] and changes nothing if that server rejects the lock's token, or any token of a
// [Group]. See [Lock.Transaction] for the other errors.
func (f *Fence) Transaction(ctx context.Context, commands ...[]any) ([]any, error) {
	return f.run(ctx, scriptCall{mode: "fence", commands: commands})
}

// run sends the script to the shard of the fences.
func (f *Fence) run(ctx context.Context, call scriptCall) ([]any, error) {
	g, commands := f.guard, call.commands
	if g.server.cluster != nil || len(commands) == 0 {
		return g.commit(ctx, g.hold.renewals, call)
	}
	if !g.server.isBehindProxy.Load() {
		// A proxy that went unnoticed sends the script to the shard of its first key, where a missing fence rejects it.
		replies, err := g.commit(ctx, g.hold.renewals, call.declaring(secondWords(commands)...))
		// After these two errors nothing has run, and a second word may be no key.
		if code, _ := errorReply(err); code != "NOPERM" && code != "CROSSSLOT" {
			return replies, err
		}
	}
	if err := f.checkShards(ctx, commands); err != nil {
		return nil, err
	}
	return g.commit(ctx, g.hold.renewals, call)
}

// checkShards fails unless each key of the commands leads to the shard of the fences.
func (f *Fence) checkShards(ctx context.Context, commands [][]any) error {
	g := f.guard
	keys, err := g.runScript(ctx, g.hold.renewals, scriptCall{mode: "keys", commands: commands, isRepeatable: true})
	if err != nil {
		return err
	}
	for _, key := range keys {
		_, err := g.runScript(ctx, g.hold.renewals, scriptCall{mode: "find", isRepeatable: true}.declaring(key))
		// A script may declare only keys that its user can both read and write.
		if code, _ := errorReply(err); err != nil && code != "NOPERM" {
			return err
		}
	}
	return nil
}

func secondWords(commands [][]any) (words []any) {
	for _, command := range commands {
		if len(command) > 1 {
			words = append(words, command[1])
		}
	}
	return words
}
