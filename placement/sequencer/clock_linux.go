package sequencer

import (
	"syscall"
	"time"
	"unsafe"
)

// clockBoottime is CLOCK_BOOTTIME: monotonic, and it counts the time that the
// machine was suspended.
const clockBoottime = 7

// BootClock reads the clock that measures read leases.
//
// The sequencer reads it for every response. The system call never blocks, so it uses RawSyscall,
// which bypasses the Go scheduler and halves the cost.
func BootClock() time.Duration {
	var ts syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&ts)), 0)
	if errno != 0 {
		// Every Linux since 2.6.39 has this clock. Panic if it fails, because read leases are not
		// safe without it.
		panic("placement: CLOCK_BOOTTIME cannot be read: " + errno.Error())
	}
	return time.Duration(ts.Nano())
}
