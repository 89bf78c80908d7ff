package lockfence

import (
	"sync/atomic"
	"time"
)

// Go's monotonic clock stops while the machine is suspended, but a lease still runs out on the server. The wall clock goes on.
// It can also be set, so a jump of it only says when to ask the kernel.

// leastJump is well above the time between the two clock readings of time.Now.
const leastJump = 10 * time.Millisecond

// instant is a time from which a lease counts.
type instant struct {
	at        time.Time
	suspended time.Duration
}

func now() instant {
	at := time.Now()
	return instant{at: at, suspended: machine.suspendedUntil(at)}
}

// elapsed includes the time for which the machine was suspended.
func (i instant) elapsed() time.Duration {
	end := now()
	return end.at.Sub(i.at) + max(end.suspended-i.suspended, 0)
}

var machine = &clocks{wallLead: wallLead, timeSuspended: timeSuspended}

// clocks keeps the kernel's latest answer, because a system call would slow down every lock.
type clocks struct {
	wallLead      func(time.Time) time.Duration
	timeSuspended func(wallLead time.Duration) time.Duration // counts from an arbitrary value
	latest        atomic.Pointer[clockReading]
}

type clockReading struct{ wallLead, suspended time.Duration }

func (c *clocks) suspendedUntil(at time.Time) time.Duration {
	lead, latest := c.wallLead(at), c.latest.Load()
	if latest == nil || (lead-latest.wallLead).Abs() >= leastJump {
		latest = &clockReading{wallLead: lead, suspended: c.timeSuspended(lead)}
		c.latest.Store(latest)
	}
	return latest.suspended
}

var programStart = time.Now()

// wallLead returns how much further the wall clock has moved than the monotonic clock.
func wallLead(at time.Time) time.Duration {
	return time.Duration(at.UnixNano()-programStart.UnixNano()) - at.Sub(programStart)
}
