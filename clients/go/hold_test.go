package lockfence

import (
	"context"
	"errors"
	"testing"
	"time"
)

// After a stall, the holder can run before its timers. This renewal has none. The other tests are in tests/.
func TestErrReadsTheClock(t *testing.T) {
	for age, want := range map[time.Duration]error{0: nil, time.Hour: ErrLost} {
		h := newHold(context.Background(), nil, options{})
		h.renewals = []*renewal{{ctx: h.ctx, end: h.end, lease: lease{ttl: time.Hour, renewed: instant{time.Now().Add(-age), now().suspended}}}}
		if err := h.Err(); !errors.Is(err, want) {
			t.Errorf("a lease of an hour that is %v old: got %v, want %v", age, err, want)
		}
	}
}

func TestOnlyHeldLeasesPutOffChecks(t *testing.T) {
	s := new(server)
	s.held.Store(59_999)
	h := newHold(context.Background(), s, options{})
	r := &renewal{ctx: h.ctx, end: h.end, lease: lease{server: s, ttl: time.Hour, renewed: now()}}
	r.schedule()
	r.mutex.Lock()
	untilCheck, untilStep := r.untilCheck(), r.untilNextStep()
	r.mutex.Unlock()
	if untilCheck <= checkInterval || untilStep != checkInterval {
		t.Errorf("the next check is in %v, and the next look at the clock in %v", untilCheck, untilStep)
	}
	h.end(ErrReleased)
	r.stopTimers()
	for end := time.Now().Add(time.Minute); s.held.Load() != 59_999; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d leases count as held", s.held.Load())
		}
	}
}
