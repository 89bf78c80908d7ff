package lockfence

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"
)

// takeAll adds the locks to h in order. It asks for the first alone, and then in batches that double while every lock is free.
// It waits for a lock only while it holds no later one, so groups cannot deadlock.
// It returns the members that may have been lost before the last grant: all, unless the last was asked for alone.
func (l *Lockfence) takeAll(ctx context.Context, h *hold, names []string, how patience, last *stage) ([]*renewal, error) {
	var unconfirmed []*renewal
	for most := 1; len(h.renewals) < len(names); {
		rest := names[len(h.renewals):]
		b := l.batchOfGroup(ctx, rest[:min(most, len(rest))], how)
		most = 2 * b.size
		if b.size > 1 {
			began := time.Now()
			err := l.takeBatch(ctx, h, b, rest)
			if err == nil {
				unconfirmed = h.renewals
				continue
			}
			*last = stage{name: names[len(h.renewals)], began: began}
			if !isWorthWaiting(err) {
				return nil, err
			}
			if ctx.Err() != nil {
				return nil, withEnd(ctx, err)
			}
			most = 1
		}
		*last = stage{name: names[len(h.renewals)], began: time.Now()}
		granted, err := l.take(ctx, last.name, h.options, how)
		if err != nil {
			return nil, err
		}
		unconfirmed = h.renewals
		h.add(granted)
	}
	return unconfirmed, nil
}

// withEnd makes sure that the error of a wait also matches that of its context.
func withEnd(ctx context.Context, err error) error {
	if errors.Is(err, ctx.Err()) {
		return err
	}
	return fmt.Errorf("%w: %w", err, ended(ctx))
}

// batchOfGroup ends a batch before a lock that has local waiters, since the group must line up behind them.
func (l *Lockfence) batchOfGroup(ctx context.Context, names []string, how patience) batch {
	// If groups that do not wait asked past a held lock, two that overlap could refuse each other.
	if how == trying || len(names) == 1 {
		return batch{size: 1}
	}
	if place := slices.IndexFunc(names, l.queues.hasWaiters); place >= 0 {
		names = names[:place]
	}
	return l.server.reserveForGroup(ctx, len(names), func(i int) string { return names[i] })
}

// takeBatch asks for the first locks of names at once. It adds those before the first failure to h, and releases those after it.
func (l *Lockfence) takeBatch(ctx context.Context, h *hold, b batch, names []string) error {
	defer b.end()
	ctx = b.withSiblings(ctx)
	grants, asks := make([]lease, b.size), make([]*task, b.size)
	for i := range asks {
		asks[i] = spawn(func() (err error) {
			grants[i], err = newAttempt(l.server, names[i], h.options, new(lastAnswer)).run(ctx, tryingFirst)
			return err
		})
	}
	// Each grant is renewed from here on, even if a later request hangs.
	for i, ask := range asks {
		if <-ask.done; ask.err != nil {
			l.giveBack(ctx, asks[i+1:], grants[i+1:])
			return ask.err
		}
		h.add(grants[i])
	}
	return nil
}

// giveBack releases what these requests are granted. If ctx ends first, it goes on in the background.
func (l *Lockfence) giveBack(ctx context.Context, asks []*task, grants []lease) {
	l.server.cleanUp(ctx, func(values context.Context) {
		concurrently(len(asks), func(i int) {
			if <-asks[i].done; asks[i].err == nil {
				grants[i].release(values, time.Time{})
			}
		})
	})
}

// inBatches calls work for the members of each batch at once, and yields their results in the members' order. A batch begins
// only when the caller has taken the results of the one before.
func inBatches(ctx context.Context, members []*renewal, work func(context.Context, *renewal) error) iter.Seq[error] {
	return func(yield func(error) bool) {
		for rest := members; len(rest) > 0; {
			b := batch{size: 1}
			// A pair would gain too little from a second connection, which may have to be opened first.
			if len(members) > 2 {
				b = rest[0].server.reserveForGroup(ctx, len(rest), func(i int) string { return rest[i].name })
			}
			results, shared := make([]error, b.size), b.withSiblings(ctx)
			b.run(func(i int) { results[i] = work(shared, rest[i]) })
			for _, err := range results {
				if !yield(err) {
					return
				}
			}
			rest = rest[b.size:]
		}
	}
}
