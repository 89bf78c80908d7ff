package lockfence

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"
)

// movableClocks stands in for the machine's, since a test may neither suspend the machine nor set its clock.
type movableClocks struct{ wall, suspended atomic.Int64 }

func useMovableClocks(t *testing.T) *movableClocks {
	moved, former := new(movableClocks), machine
	machine = &clocks{
		wallLead:      func(time.Time) time.Duration { return time.Duration(moved.wall.Load()) },
		timeSuspended: func(time.Duration) time.Duration { return time.Duration(moved.suspended.Load()) },
	}
	t.Cleanup(func() { machine = former })
	return moved
}

func (m *movableClocks) suspend(length time.Duration) {
	m.suspended.Add(int64(length))
	m.wall.Add(int64(length))
}

// holdForAnHour returns a hold that nothing renews, as if its request hung.
func holdForAnHour() *hold {
	h := newHold(context.Background(), nil, options{})
	h.renewals = []*renewal{{ctx: h.ctx, end: h.end, lease: lease{ttl: time.Hour, renewed: now()}}}
	return h
}

func TestALeaseRunsOutWhileTheMachineIsSuspended(t *testing.T) {
	moved := useMovableClocks(t)
	asked, watched := holdForAnHour(), holdForAnHour()
	r := watched.renewals[0]
	r.mutex.Lock()
	r.watchDeadline()
	r.mutex.Unlock()

	moved.suspend(40 * time.Minute)
	if err := asked.Err(); err != nil || asked.renewals[0].untilRenewal() > 0 {
		t.Errorf("after a short suspend, got %v and a renewal in %v", err, asked.renewals[0].untilRenewal())
	}
	later := holdForAnHour()
	moved.suspend(40 * time.Minute)
	if err := asked.Err(); !errors.Is(err, ErrLost) {
		t.Errorf("after the lease has ended, got %v", err)
	}
	if err := later.Err(); err != nil {
		t.Errorf("a suspend before the grant has counted: %v", err)
	}
	select {
	case <-watched.Context().Done():
	case <-time.After(time.Minute):
		t.Error("the context has not ended")
	}
	r.stopTimers()
}

func TestAStepOfTheWallClockCostsNoLock(t *testing.T) {
	moved := useMovableClocks(t)
	machine.timeSuspended = func(time.Duration) time.Duration { return timeSuspended(wallLead(time.Now())) }
	h := holdForAnHour()
	for _, step := range []time.Duration{24 * time.Hour, -48 * time.Hour} {
		moved.wall.Add(int64(step))
		if err := h.Err(); err != nil {
			t.Errorf("after a step of %v, got %v", step, err)
		}
	}
}
