package lockfence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// In a pipeline, each grant and renewal would wait for the replicas before the server reads the next command. So they are
// deferred, and confirmed together.

// errSendAlone stands for a deferred reply that cannot be used. Its command has run, and can be repeated.
var errSendAlone = errors.New("the reply could not be confirmed")

// errOfOneMember is errSendAlone for a confirmation that another member's key and context may still get.
var errOfOneMember = fmt.Errorf("%w", errSendAlone)

// pipeline is one round trip, and another if the server waits for its replicas.
type pipeline struct {
	members   []*member
	ctx       context.Context // has the first member's values, for a dial
	interrupt func()          // ends a wait for a connection, which is all that go-redis ends with a context
	answered  chan struct{}
	confirmed chan struct{}
}

func newPipeline(values context.Context) *pipeline {
	p := &pipeline{answered: make(chan struct{}), confirmed: make(chan struct{})}
	// A login that the pipeline causes is not a copy of the first member's command.
	p.ctx, p.interrupt = context.WithCancel(context.WithValue(context.WithoutCancel(values), commandKey{}, nil))
	return p
}

// member is the copy of a command that a pipeline sends.
type member struct {
	*redis.Cmd
	original *unrepeated
	deadline time.Time // zero for none
	receipt  any       // nil unless the reply needs a confirmation
	doubt    error     // why it has none
}

func (m *member) prepare(ctx context.Context) {
	words := m.original.Cmd.Args()
	if m.original.isDeferrable {
		words = append(slices.Clip(words), "DEFER")
	}
	m.Cmd = redis.NewCmd(ctx, words...)
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		m.deadline = deadline
	}
}

func (*member) NoRetry() bool { return true }

func (m *member) Args() []any {
	m.original.reads.Add(1)
	return m.Cmd.Args()
}

// wasInterrupted tells a command that was not sent because the context of some member had ended.
func (m *member) wasInterrupted() bool { return errors.Is(m.Err(), context.Canceled) }

// await waits for a stage even if ctx ends, but then does not let the pipeline wait for a connection.
func (p *pipeline) await(ctx context.Context, stage <-chan struct{}) {
	select {
	case <-stage:
	case <-ctx.Done():
		p.interrupt()
		<-stage
	}
}

func (p *pipeline) run(s *pipelines, leaveLane func()) {
	defer close(p.confirmed)
	defer p.interrupt()
	ctx := p.ctx
	if deadline := p.latestDeadline(); !deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	deferred := p.exchange(ctx, s)
	leaveLane()
	close(p.answered)
	if len(deferred) == 0 {
		return
	}
	first := deferred[0]
	doubt := s.confirm(ctx, first)
	for _, m := range deferred {
		if m.doubt = doubt; m.receipt != first.receipt {
			m.doubt = errSendAlone
		}
	}
}

// latestDeadline is zero if a member has none.
func (p *pipeline) latestDeadline() (latest time.Time) {
	for _, m := range p.members {
		if m.deadline.IsZero() {
			return time.Time{}
		}
		if m.deadline.After(latest) {
			latest = m.deadline
		}
	}
	return latest
}

// exchange gives each member its usual reply or error, and returns those that got a receipt.
func (p *pipeline) exchange(ctx context.Context, s *pipelines) (deferred []*member) {
	commands := make([]redis.Cmder, len(p.members))
	for i, m := range p.members {
		commands[i] = m
	}
	err := s.send(ctx, commands)
	for _, m := range p.members {
		if pair, isPair := m.Val().([]any); isPair && len(pair) == 2 && m.original.isDeferrable && m.Err() == nil {
			m.receipt = pair[0]
			m.SetVal(pair[1])
		} else if m.Val() == nil && m.Err() == nil {
			m.SetErr(err) // go-redis 9.19 does not give the commands the error of a login
		}
		if m.receipt != nil {
			deferred = append(deferred, m)
		}
	}
	return deferred
}

// confirm returns the error that a single command would have met too, or else errSendAlone. Any other refusal would imply
// that the commands have not run.
func (s *pipelines) confirm(ctx context.Context, m *member) error {
	check := &unrepeated{Cmd: redis.NewCmd(ctx, "FENCE.CHECK", m.Cmd.Args()[1], 1, "CONFIRM", m.receipt)}
	err := s.send(ctx, []redis.Cmder{check})
	if err == nil && check.Val() != "OK" {
		err = errNotOK
	}
	if err == nil || isUnconfirmed(err) || metSilence(classify(err, false)) {
		return err
	}
	switch code, _ := errorReply(err); {
	case code == "MOVED", code == "ASK", errors.Is(err, context.Canceled):
		return fmt.Errorf("%w: %v", errOfOneMember, err)
	case code == "NOPERM":
		s.isDenied.Store(true)
	}
	return fmt.Errorf("%w: %v", errSendAlone, err)
}
