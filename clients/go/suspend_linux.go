package lockfence

import (
	"math"
	"syscall"
	"time"
	"unsafe"
)

const (
	clockMonotonic = 1
	clockBoottime  = 7 // the same, plus the time for which the machine was suspended
)

func timeSuspended(time.Duration) time.Duration {
	// A delay between the two readings makes their difference too small, so the largest of a few counts.
	suspended := time.Duration(math.MinInt64)
	for range 3 {
		sinceBoot, hasBoottime := readClock(clockBoottime)
		awake, hasMonotonic := readClock(clockMonotonic)
		if !hasBoottime || !hasMonotonic {
			return 0
		}
		suspended = max(suspended, sinceBoot-awake)
	}
	return suspended
}

// readClock avoids golang.org/x/sys/unix, because a program with the oldest supported go-redis does not need that module.
func readClock(id uintptr) (reading time.Duration, ok bool) {
	var value syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, id, uintptr(unsafe.Pointer(&value)), 0)
	return time.Duration(value.Nano()), errno == 0
}
