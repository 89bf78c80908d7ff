package lockfence

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
	"unicode"
)

const (
	defaultTTL  = 30 * time.Second
	maxDuration = 365 * 24 * time.Hour
	maxLimit    = 1_000_000

	ownerRandomBytes = 16
	maxOwnerBytes    = 512
	maxHolderBytes   = maxOwnerBytes - len("/") - 2*ownerRandomBytes
)

// Option configures how a lock is acquired or held. Pass it to [New] as a default for all locks, or to a single call
// such as [Lockfence.Acquire]. That call returns an error if the option is invalid.
type Option func(*options) error

type options struct {
	ttl         time.Duration
	shared      bool
	limit       int // 0 unless the lock is a semaphore
	holdAtLeast time.Duration
	maxHold     time.Duration // 0 for no limit
	holder      string
	observer    *observer
}

// TTL sets how long the lock stays held if this process crashes or freezes, from 1 ms to 365 days. The default is 30
// seconds. Your work can take longer, because the lock is renewed automatically.
func TTL(ttl time.Duration) Option {
	return func(o *options) error {
		o.ttl = ttl.Truncate(time.Millisecond)
		return checkDuration("TTL", ttl)
	}
}

// Shared requests a shared (read) lock, which admits other shared holders but no exclusive holder. It cannot be
// combined with [Limit]. A reader that waits does not pass a writer that reached the server first, unless waiters
// are reordered, for example after the first waiter in this process times out.
func Shared() Option {
	return func(o *options) error {
		o.shared = true
		return nil
	}
}

// Limit makes the lock a semaphore with up to this many holders, from 1 to 1,000,000. All clients of the lock should
// use the same number. It cannot be combined with [Shared].
func Limit(holders int) Option {
	return func(o *options) error {
		if holders < 1 || holders > maxLimit {
			return fmt.Errorf("lockfence: Limit must be from 1 to %d, not %d", maxLimit, holders)
		}
		o.limit = holders
		return nil
	}
}

// HoldAtLeast sets the minimum time that the lock stays held, counted from when it is acquired. If you release it
// sooner, other clients still cannot acquire it until that time has passed. If the process dies before the release, the
// lock still expires after its [TTL]. Release returns an error if the server does not confirm the time. The default is 0.
//
// For the rest of that time, the holder's name has the prefix "finished:".
func HoldAtLeast(minimum time.Duration) Option {
	return func(o *options) error {
		if o.holdAtLeast = minimum; minimum == 0 {
			return nil
		}
		return checkDuration("HoldAtLeast", minimum)
	}
}

// MaxHold limits how long you can hold the lock, counted from when it is acquired. At the limit, the lock is released
// and reported as lost with the reason [HeldTooLong]. Use this option for work that may hang. By default there is no
// limit.
func MaxHold(maximum time.Duration) Option {
	return func(o *options) error {
		o.maxHold = maximum
		return checkDuration("MaxHold", maximum)
	}
}

// Holder sets the holder name that [Lockfence.Info] and "lockfence ls" show, from 1 to 479 bytes. The default is
// "host:pid".
func Holder(name string) Option {
	return func(o *options) error {
		if name == "" || len(name) > maxHolderBytes {
			return fmt.Errorf("lockfence: Holder must have 1 to %d bytes, not %d", maxHolderBytes, len(name))
		}
		o.holder = name
		return nil
	}
}

func defaultOptions() options {
	host, _ := os.Hostname() // the process id alone is still a name
	return options{ttl: defaultTTL, holder: fmt.Sprintf("%s:%d", host, os.Getpid())}
}

func (o options) with(changes []Option) (options, error) {
	for _, change := range changes {
		if err := change(&o); err != nil {
			return o, err
		}
	}
	if o.shared && o.limit > 0 {
		return o, errors.New("lockfence: a lock is either Shared or has a Limit, not both")
	}
	return o, nil
}

func (o options) newOwner() string {
	var random [ownerRandomBytes]byte
	rand.Read(random[:])
	return o.holder + "/" + hex.EncodeToString(random[:])
}

func checkDuration(what string, duration time.Duration) error {
	if duration < time.Millisecond || duration > maxDuration {
		return fmt.Errorf("lockfence: %s must be from 1ms to 365 days, such as 30*time.Second, not %v", what, duration)
	}
	return nil
}

func checkNames(names []string) error {
	if len(names) == 0 {
		return errors.New("lockfence: a group needs at least one lock")
	}
	for _, name := range names {
		if name == "" {
			return errors.New("lockfence: the name of a lock must not be empty")
		}
		if looksMistyped(name) {
			warnOnce(name)
		}
	}
	return nil
}

func looksMistyped(name string) bool {
	const byteOrderMark = "\ufeff" // a file from Windows may begin with it
	return name != strings.TrimSpace(name) || strings.HasPrefix(name, byteOrderMark) || strings.ContainsFunc(name, unicode.IsControl)
}

// The bound keeps a program that generates such names from filling its memory and its log.
const maxWarnings = 1000

var (
	warnedMutex sync.Mutex
	warned      = map[string]bool{}
)

func warnOnce(name string) {
	warnedMutex.Lock()
	defer warnedMutex.Unlock()
	if !warned[name] && len(warned) < maxWarnings {
		warned[name] = true
		warn("lockfence: this name has white space at an end or a control character, and is used as it is", "lock", name)
	}
}
