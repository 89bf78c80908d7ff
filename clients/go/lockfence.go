// Package lockfence provides distributed locks with fencing tokens, on Redis or Valkey with the lockfence module.
//
// Waiters stand in a queue on the server. A held lock is renewed until it is released, and its context is cancelled if it is
// lost. If a holder stalls and another client gets the lock, the server rejects the old holder's writes.
//
// Leases are timed with Go's monotonic clock, which stops while a machine is suspended. A holder then learns of its loss from
// the server.
package lockfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/redis/go-redis/v9"
)

// Lockfence takes locks through one go-redis client. Create one for each client, and share it between goroutines.
// It needs no Close. For [Lock.Fence], it stands for the server with the data.
type Lockfence struct {
	server   *server
	queues   localQueues
	defaults options
}

// New uses a client for one server, Sentinel or a cluster. The options are the defaults of its locks. New sends nothing.
//
// New adds hooks to the client. With go-redis before 9.22, that is safe only while no other goroutine uses the client.
//
// New makes the client reset the connections that it closes, so that the kernel does not deliver a request after its timeout.
// That does not cover a Dialer that hides the socket, a copy from WithTimeout, or a request that has already reached a proxy or
// a stalled server.
func New(client redis.UniversalClient, defaults ...Option) (*Lockfence, error) {
	chosen, err := defaultOptions().with(defaults)
	if err != nil {
		return nil, err
	}
	server, err := newServer(client)
	if err != nil {
		return nil, err
	}
	return &Lockfence{server: server, queues: localQueues{byName: map[string]*localQueue{}}, defaults: chosen}, nil
}

// Acquire waits for a lock until ctx ends, also through outages. The error then matches that of ctx, and [ErrHeld] or
// [ErrUnavailable]. If ctx has no deadline and the server has never answered, Acquire gives up after the TTL.
//
// The end of ctx does not end the lock: call [Lock.Release]. Locks are not reentrant.
func (l *Lockfence) Acquire(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return asLock(l.acquire(ctx, []string{name}, waiting, options))
}

// TryAcquire takes a lock if it is free, and returns [ErrHeld] otherwise.
func (l *Lockfence) TryAcquire(ctx context.Context, name string, options ...Option) (*Lock, error) {
	return asLock(l.acquire(ctx, []string{name}, trying, options))
}

// AcquireAll is [Lockfence.Acquire] for several locks: all or none. It takes them in sorted order, so groups cannot deadlock.
func (l *Lockfence) AcquireAll(ctx context.Context, names []string, options ...Option) (*Group, error) {
	return asGroup(l.acquire(ctx, names, waiting, options))
}

// TryAcquireAll is [Lockfence.TryAcquire] for several locks: all or none.
func (l *Lockfence) TryAcquireAll(ctx context.Context, names []string, options ...Option) (*Group, error) {
	return asGroup(l.acquire(ctx, names, trying, options))
}

func (l *Lockfence) acquire(ctx context.Context, names []string, how patience, options []Option) (*hold, error) {
	chosen, err := l.defaults.with(options)
	if err != nil {
		return nil, err
	}
	if err := checkNames(names); err != nil {
		return nil, err
	}
	if len(names) > 1 {
		names = slices.Compact(slices.Sorted(slices.Values(names)))
	}
	if ctx.Err() != nil {
		return nil, ended(ctx)
	}
	for {
		h := newHold(ctx, l.server, chosen)
		err := l.gather(ctx, h, names, how)
		if err == nil {
			h.begin()
			return h, nil
		}
		loss, wasLost := as[*LostError](h.Err())
		h.abandon()
		switch {
		case errors.Is(err, ErrUnavailable) && how == waiting && ctx.Err() == nil && l.server.reached.Load():
			// The server failed while the group was being confirmed.
		case !wasLost:
			return nil, err
		case ctx.Err() != nil:
			return nil, fmt.Errorf("%w: %w", explainLoss(loss, err, names[0]), ended(ctx))
		case how == trying:
			return nil, explainLoss(loss, err, names[0])
		}
	}
}

// explainLoss is the error of a group that lost a member while it was gathered. An expired lease shows no other holder.
func explainLoss(loss *LostError, gathering error, first string) error {
	if loss.Reason == Expired && !errors.Is(gathering, ErrHeld) {
		return fmt.Errorf("%w: lock %q: %s", ErrUnavailable, loss.Name, loss.Reason)
	}
	return held(first)
}

// gather takes the locks in order. It fails if one of them is lost before the last one is granted.
func (l *Lockfence) gather(ctx context.Context, h *hold, names []string, how patience) error {
	if len(names) > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(h.ctx, cancel)()
	}
	for _, name := range names {
		granted, err := l.take(ctx, name, h.options, how)
		if err != nil {
			return err
		}
		h.add(granted)
	}
	return renewAll(ctx, h.renewals[:len(names)-1])
}

// take gets one lock.
func (l *Lockfence) take(ctx context.Context, name string, chosen options, how patience) (lease, error) {
	// Readers try first: in the local queue, each would wait for the round trip of the one before it.
	if how == trying || chosen.shared {
		granted, err := newAttempt(l.server, name, chosen, new(lastAnswer)).run(ctx, trying)
		if how == trying || ctx.Err() != nil || !(errors.Is(err, ErrHeld) || errors.Is(err, ErrUnavailable)) {
			return granted, err
		}
	}
	granted, err := l.waitInLine(ctx, name, chosen)
	if errors.Is(err, ErrHeld) {
		err = cmp.Or(l.server.explainPause(ctx, name, chosen), err)
	}
	return granted, err
}

// waitInLine waits in the local queue, and then in the server's.
func (l *Lockfence) waitInLine(ctx context.Context, name string, chosen options) (lease, error) {
	queue, waiter := l.queues.join(ctx, name)
	attempt := newAttempt(l.server, name, chosen, &queue.lastAnswer)
	if waiter.awaitTurn() {
		defer l.queues.leave(name, queue, waiter)
		return attempt.run(ctx, waiting)
	}
	l.queues.leave(name, queue, waiter)
	if !queue.isFresh() {
		// The head's first request may still be blocked, or the server may hang.
		spawn(func() error {
			queue.record(l.server.ask(context.WithoutCancel(ctx), "LOCK.INFO", name).Err())
			return nil
		}).awaitFor(l.server.grace())
	}
	return lease{}, queue.explain(ctx, name)
}
