package lockfence

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

var errNotResumable = errors.New("it was already resumed, or it expired or was released or broken, or the server restarted or failed over")

// Resume takes over a lock from the string that [Lock.Detach] returned, keeping its token and TTL. Only the first Resume
// of a string gets the lock.
//
// The only options that apply are [Holder], [Observer] and [MaxHold], which counts from now. The other settings come from
// the string.
//
// Resume returns [ErrLost] if the lock was already resumed, has expired, was released or broken, or was lost in a restart
// or failover. It also fails if the string is invalid, or the lock was acquired on a quorum. After [ErrUnavailable], try
// again in the same process: the server may have given it the lock, and then refuses any other.
func (l *Lockfence) Resume(ctx context.Context, text string, options ...Option) (*Lock, error) {
	chosen, err := l.defaults.with(options)
	if err != nil {
		return nil, err
	}
	d, err := parseDetached(text)
	if err != nil {
		return nil, err
	}
	if d.servers != 1 {
		return nil, fmt.Errorf("lockfence: lock %q was taken on a quorum of %d servers, and the Go library has no quorum", d.name, d.servers)
	}
	d.holder, d.maxHold, d.observer = chosen.holder, chosen.maxHold, chosen.observer
	began := d.observer.now()
	name, h, err := l.takeOver(ctx, d)
	l.reportWait(ctx, d.observer, []string{name}, began, h, err)
	return asLock(h, err)
}

// takeOver also returns the lock's name, which is without a hook's prefix once a request has shown that prefix.
func (l *Lockfence) takeOver(ctx context.Context, d detached) (name string, h *hold, err error) {
	if ctx.Err() != nil {
		return d.name, nil, ended(ctx)
	}
	owners := failedResumes.take(d)
	if len(owners) == 0 {
		owners = []string{d.newOwner()}
	}
	// There are several only if concurrent calls have failed, and the server may have chosen any of them.
	for ; len(owners) > 0; owners = owners[1:] {
		name, h, err = l.takeOverAs(ctx, d, owners[0])
		if loss, isLost := as[*LostError](err); !isLost || loss.Reason != Broken {
			break
		}
	}
	if err != nil && len(owners) > 0 {
		failedResumes.add(d, owners)
	}
	return name, h, err
}

func (l *Lockfence) takeOverAs(ctx context.Context, d detached, owner string) (string, *hold, error) {
	granted := lease{server: l.server, name: d.name, key: d.name, owner: owner, ttl: d.ttl, token: d.token}
	resuming := start(ctx, func() error { return granted.resume(ctx, d.owner) })
	if !resuming.await(ctx) {
		return d.name, nil, unanswered(ctx)
	}
	if resuming.err != nil {
		return granted.name, nil, resuming.err
	}
	h := newHold(ctx, l.server, d.options)
	h.add(granted)
	h.begin()
	return granted.name, h, nil
}

// resume moves the former owner's lease to this one, and renews it.
func (l *lease) resume(ctx context.Context, former string) error {
	l.renewed = now()
	reply := l.askToRename(ctx, former)
	// Only a request shows the prefix that a hook adds. The key has it already.
	if prefix, ok := strings.CutSuffix(keyAsSent(reply, l.name), l.key); ok && prefix != "" && strings.HasPrefix(l.key, prefix) {
		l.name = l.key[len(prefix):]
		reply = l.askToRename(ctx, former)
	}
	isHeld, err := wasHeld(reply.Bool())
	switch sent := keyAsSent(reply, l.name); {
	case err != nil:
		return err
	case sent != l.key:
		return fmt.Errorf("lockfence: this client cannot resume lock %q, because a hook changes its key to %q", l.key, sent)
	case !isHeld:
		// After a crash or an eviction, the request has moved the lease's stand-in to this owner. The task would wait for it.
		l.release(context.WithoutCancel(ctx), time.Time{})
		return &LostError{Name: l.name, Reason: Broken, detail: errNotResumable}
	case l.untilDeadline() <= 0:
		return &LostError{Name: l.name, Reason: Expired}
	}
	return nil
}

func (l *lease) askToRename(ctx context.Context, former string) *redis.Cmd {
	return l.server.send(ctx, repeatable("LOCK.EXTEND", l.name, former, l.ttl.Milliseconds(), "OWNER", l.owner))
}

// failedResumes is shared by the whole process, because a retry may use a new client.
var failedResumes = ownersInDoubt{byLease: map[detachedLease]*doubt{}}

// ownersInDoubt has the owners to which a failed resume may have moved a lease. Only they can still resume it.
type ownersInDoubt struct {
	mutex   sync.Mutex
	byLease map[detachedLease]*doubt
}

type detachedLease struct{ name, owner string }

type doubt struct {
	owners []string
	expiry *time.Timer
}

// take removes the owners that it returns, so that two calls never use the same one.
func (o *ownersInDoubt) take(d detached) []string {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	return o.remove(detachedLease{d.name, d.owner})
}

// add keeps the owners for two TTLs: a delayed request can run until the lease ends, and then renews it.
func (o *ownersInDoubt) add(d detached, owners []string) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	key := detachedLease{d.name, d.owner}
	added := &doubt{owners: append(o.remove(key), owners...)}
	added.expiry = time.AfterFunc(2*d.ttl, func() {
		o.mutex.Lock()
		defer o.mutex.Unlock()
		if o.byLease[key] == added {
			o.remove(key)
		}
	})
	o.byLease[key] = added
}

// remove needs the mutex.
func (o *ownersInDoubt) remove(key detachedLease) []string {
	found := o.byLease[key]
	if found == nil {
		return nil
	}
	found.expiry.Stop()
	delete(o.byLease, key)
	return found.owners
}
