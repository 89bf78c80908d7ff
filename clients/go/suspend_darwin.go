package lockfence

import (
	"encoding/binary"
	"syscall"
	"time"
)

// timeSuspended leaves out the steps of the wall clock, by which the kernel also moves its boot time.
func timeSuspended(wallLead time.Duration) time.Duration {
	value, err := syscall.Sysctl("kern.boottime")
	if err != nil {
		return 0
	}
	var timeval [16]byte // Sysctl drops a final zero byte
	copy(timeval[:], value)
	seconds, microseconds := binary.NativeEndian.Uint64(timeval[:]), binary.NativeEndian.Uint32(timeval[8:])
	return wallLead - time.Duration(seconds)*time.Second - time.Duration(microseconds)*time.Microsecond
}
