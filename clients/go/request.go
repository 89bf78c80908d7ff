package lockfence

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

var errAbandoned = errors.New("lockfence: the caller was told that this request did not run")

// sharing tells when a command joins a pipeline.
type sharing int

const (
	alone sharing = iota
	inCrowd
	always
)

// request is one command about a lock.
type request struct {
	lock         string
	words        []any
	isScript     bool
	isRepeatable bool // whether it may run twice
	sharing      sharing

	freeSlots *atomic.Int32 // gets a semaphore's number of free slots; nil unless it is an acquire with WITHINFO
}

func repeatable(command, name string, arguments ...any) request {
	return request{lock: name, words: slices.Concat([]any{command, name}, arguments), isRepeatable: true}
}

// sharingIn lets a request share a pipeline if it cannot block that pipeline's connection, and gets the same reply there.
func (r request) sharingIn(ctx context.Context) sharing {
	command := r.words[0]
	has := func(option any) bool { return slices.Contains(r.words[2:], option) }
	switch {
	case command != "LOCK.ACQUIRE" && command != "LOCK.EXTEND" && command != "LOCK.RELEASE", has("WAIT"):
		return alone
	case ctx.Value(stepKey{}) != nil:
		return alone // its supervision looks after one request on one connection
	case isInPipelinedBatch(ctx):
		return always
	case command == "LOCK.ACQUIRE" && !has("KEEP"):
		return alone // its refusal is final, and a deferred one does not wait until the replicas have the holder's grant
	}
	return inCrowd
}

// command returns a command with words of its own: a user's hook may change them, as with a key prefix.
// The context names the command, in case a hook passes on a copy.
func (r request) command(ctx context.Context) (context.Context, *unrepeated) {
	command := &unrepeated{Cmd: redis.NewCmd(ctx, slices.Clone(r.words)...), freeSlots: r.freeSlots, sharing: r.sharing}
	command.isDeferrable = r.sharing != alone && r.words[0] != "LOCK.RELEASE"
	command.SetFirstKeyPos(1)
	if r.isScript {
		command.SetFirstKeyPos(3)
	}
	return context.WithValue(ctx, commandKey{}, command), command
}

type commandKey struct{}

// keyAsSent returns what the hooks have made of the key that was given to a command of the module.
func keyAsSent(reply *redis.Cmd, given string) string {
	if words := reply.Args(); len(words) > 1 {
		switch key := words[1].(type) {
		case string:
			return key
		case []byte:
			return string(key)
		}
	}
	return given
}

// needsOtherConnection reports whether a failure is the fault of one connection, and the request may go out again. After a
// switch behind one address, idle connections lead to a replica. On TLS, go-redis can lend one that the server has closed.
// A connection that a failover closes during its login gives the error of a closed client, but only once.
func (r request) needsOtherConnection(err error) bool {
	code, _ := errorReply(err)
	isClosed := errors.Is(err, redis.ErrClosed) || lostConnection(err)
	return code == "READONLY" || r.isRepeatable && isClosed || errors.Is(err, errSendAlone)
}

// needsNewerModule tells the refusal of an option. It has no other cause, because no user input becomes an option of a lock command.
func (r request) needsNewerModule(err error) bool {
	code, rest := errorReply(err)
	command, _ := r.words[0].(string)
	return code == "ERR" && strings.HasPrefix(rest, "unexpected argument") && strings.HasPrefix(command, "LOCK.")
}

// hidesEarlierRun tells a reply that misleads if the request may have run before: a refusal, or a release that looks like a loss.
func (r request) hidesEarlierRun(reply *redis.Cmd) bool {
	return errors.Is(reply.Err(), ErrNotRun) || r.words[0] == "LOCK.RELEASE" && reply.Val() == int64(0)
}

// unrepeated is a command that go-redis does not send again when its reply is lost. It still follows a cluster's redirections.
//
// It also knows whether it may have been sent. An error alone cannot tell: a circuit breaker or a hook may return any.
// But go-redis must read the command's words to send it, so a command whose words were never read was never sent.
type unrepeated struct {
	*redis.Cmd
	reads atomic.Int32 // counts the calls of Args and Clone, which hand out the words
	sends atomic.Int32 // counts the sends that are under way or may have happened; negative once it is abandoned

	freeSlots    *atomic.Int32 // the request's
	sharing      sharing
	isDeferrable bool
}

func (*unrepeated) NoRetry() bool { return true }

// go-redis before 9.19 has no NoRetry, and would run writes twice. This line keeps such a version from compiling.
var _ = redis.Cmder.NoRetry

func (c *unrepeated) Args() []any {
	c.reads.Add(1)
	return c.Cmd.Args()
}

func (c *unrepeated) Clone() redis.Cmder {
	c.reads.Add(1)
	return c.Cmd.Clone()
}

// abandon reports whether the command was never sent, and then keeps it from being sent later.
func (c *unrepeated) abandon() bool { return c.sends.CompareAndSwap(0, math.MinInt32) }

// unwrapGrant replaces the map that WITHINFO returns with the reply of any other acquire, a token or redis.Nil. A user's hook
// would otherwise take a refusal for a grant, and log the holder's owner.
func (c *unrepeated) unwrapGrant(err error) error {
	if c.freeSlots == nil || err != nil {
		return err
	}
	fields := asMap(c.Val())
	if fields["granted"] == int64(0) {
		c.SetVal(nil)
		return redis.Nil
	}
	if token, isGranted := fields["token"]; isGranted {
		freeSlots, _ := fields["available"].(int64)
		c.freeSlots.Store(int32(min(freeSlots, math.MaxInt32)))
		c.SetVal(token)
	}
	return nil
}

// followSends is a hook. It runs inside the hooks from before New, so it does not take a tracer's read for a send.
func followSends(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		own, isOwn := command.(*unrepeated)
		if !isOwn {
			if original, ok := ctx.Value(commandKey{}).(*unrepeated); ok {
				original.sends.Add(1)
			}
			return next(ctx, command)
		}
		if own.sends.Add(1) < 0 {
			return errAbandoned
		}
		reads := own.reads.Load()
		err := next(ctx, command)
		if errors.Is(err, redis.ErrClosed) && own.reads.Load() == reads {
			err = next(ctx, command) // it was not sent, and perhaps only its connection was closed
		}
		if own.reads.Load() == reads {
			own.sends.Add(-1)
		}
		return own.unwrapGrant(err)
	}
}
