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
