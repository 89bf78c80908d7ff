//go:build !linux && !darwin

package lockfence

import "time"

// timeSuspended has no source on these systems, so leases follow Go's monotonic clock.
func timeSuspended(time.Duration) time.Duration { return 0 }
