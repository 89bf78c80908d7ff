package lockfence

import (
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

const maxToken = 1<<53 - 1

var (
	errDetached = fmt.Errorf("%w to another process by Detach", ErrReleased)
	// It does not show the string, which is enough to release the lock.
	errDamaged = errors.New("lockfence: this is not a string from Detach: it is damaged, cut short, or of a newer format")
)

// Detach hands the lock over: it renews the lock one last time, and returns a string for [Lockfence.Resume]. Another
// process, using any lockfence library, then has one TTL to resume the lock. Keep the string secret, because anyone who
// has it can release the lock.
//
// Afterwards, the lock's context is cancelled, its writes return [ErrReleased], and Release does nothing.
//
// Detach returns [ErrLost] if the lock has been lost. If it returns [ErrUnavailable], the lock was not detached, and
// you must still release it.
func (l *Lock) Detach(ctx context.Context) (string, error) { return l.DetachFor(ctx, l.options.ttl) }

// DetachFor is like [Lock.Detach], but the lease lasts for the given time, from 1 ms to 365 days, until it is resumed.
// [Lockfence.Resume] returns to the lock's own TTL, so a job can wait long in a queue and still free its lock soon
// after a crash.
//
// A time below the TTL does not cut [HoldAtLeast] short. If the server does not confirm such a time, the lock is still
// detached, and its lease can last for the TTL.
func (l *Lock) DetachFor(ctx context.Context, term time.Duration) (string, error) {
	if err := checkDuration("the time of DetachFor", term); err != nil {
		return "", err
	}
	asked := l.options.observer.now()
	text, err := l.detach(ctx, term)
	l.reportDetach(ctx, asked, err)
	return text, err
}

func (l *Lock) detach(ctx context.Context, term time.Duration) (string, error) {
	if ctx.Err() != nil {
		return "", ended(ctx)
	}
	if err := l.renewLast(ctx, term); err != nil {
		return "", err
	}
	// Each call has a cause of its own, so that only one of two concurrent calls gets a string.
	own := fmt.Errorf("%w", errDetached)
	l.end(own)
	if cause := context.Cause(l.ctx); cause != own {
		return "", cause
	}
	if l.limit != nil {
		l.limit.Stop()
	}
	r := l.renewals[0]
	r.stopTimers()
	rest := l.options
	rest.holdAtLeast = roundUp(max(time.Until(l.notBefore), 0))
	// The lease gets shorter only now, because the holder counted on a whole TTL until its context ended.
	if shorter := max(term, rest.holdAtLeast); shorter < r.ttl {
		l.server.cleanUp(ctx, func(values context.Context) { r.endAfter(values, shorter) })
	}
	return detached{name: r.key, owner: r.owner, token: r.token, servers: 1, options: rest}.String(), nil
}

// renewLast renews until no other renewal can replace this term, or the minimum time that the next holder's release sets.
// If it returns nil, the caller must end the lock's context.
func (l *Lock) renewLast(ctx context.Context, term time.Duration) error {
	var pauses backoff
	r := l.renewals[0]
	for began := time.Now(); time.Since(began) < r.ttl; {
		earlier := r.countEnded()
		if err := renewAll(ctx, l.renewals, max(term, r.ttl)); err != nil {
			return err
		}
		mayBeReplaced := term == r.ttl && !time.Now().Before(l.notBefore)
		if mayBeReplaced || r.stopAt(earlier+1) {
			return nil
		}
		if pauses.sleep(ctx); ctx.Err() != nil {
			return cmp.Or(l.Err(), unanswered(ctx))
		}
	}
	return errNoAnswer
}

// detached is a lock as a string. docs/internals/protocol.md has the format.
type detached struct {
	name    string
	owner   string
	token   int64
	servers int64
	options
}

var detachedFormat = sync.OnceValue(func() *regexp.Regexp {
	const bytes, number = `(?:[0-9a-f]{2})`, `[1-9][0-9]{0,15}`
	return regexp.MustCompile(`^(?P<body>lockfence1` +
		`\.(?P<name>` + bytes + `*)` +
		`\.(?P<owner>` + bytes + `+)` +
		`\.(?P<token>` + number + `)` +
		`\.(?P<ttl>` + number + `)` +
		`\.(?P<mode>exclusive|shared|limit(?P<limit>` + number + `))` +
		`\.(?P<servers>` + number + `)` +
		`\.(?P<hold>0|` + number + `))` +
		`\.(?P<checksum>[0-9a-f]{8})$`)
})

func (d detached) String() string {
	mode := "exclusive"
	if d.shared {
		mode = "shared"
	} else if d.limit > 0 {
		mode = fmt.Sprint("limit", d.limit)
	}
	body := fmt.Sprintf("lockfence1.%x.%x.%d.%d.%s.%d.%d",
		d.name, d.owner, d.token, d.ttl.Milliseconds(), mode, d.servers, d.holdAtLeast.Milliseconds())
	return body + "." + checksum(body)
}

func parseDetached(text string) (detached, error) {
	format := detachedFormat()
	found := format.FindStringSubmatch(strings.TrimSpace(text))
	if found == nil {
		return detached{}, errDamaged
	}
	// The pattern has checked the digits. A limit that is missing reads as 0.
	field := func(name string) string { return found[format.SubexpIndex(name)] }
	number := func(name string) int64 {
		value, _ := strconv.ParseInt(field(name), 10, 64)
		return value
	}
	name, _ := hex.DecodeString(field("name"))
	owner, _ := hex.DecodeString(field("owner"))
	if field("checksum") != checksum(field("body")) || number("token") > maxToken || number("limit") > maxLimit ||
		max(number("ttl"), number("hold")) > maxDuration.Milliseconds() {
		return detached{}, errDamaged
	}
	return detached{
		name:    string(name),
		owner:   string(owner),
		token:   number("token"),
		servers: number("servers"),
		options: options{
			ttl:         time.Duration(number("ttl")) * time.Millisecond,
			shared:      field("mode") == "shared",
			limit:       int(number("limit")),
			holdAtLeast: time.Duration(number("hold")) * time.Millisecond,
		},
	}, nil
}

func checksum(body string) string {
	sum := sha1.Sum([]byte(body))
	return hex.EncodeToString(sum[:4])
}
