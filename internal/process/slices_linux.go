package process

import (
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// shortSlice replaces Linux's default time slice of 0.7 to 3 ms.
const shortSlice = 300 * time.Microsecond

// ShortenTimeSlices asks Linux (6.12 or later) to give this process's threads shorter time slices.
// The process gets the same share of the CPUs. But a small request passes through many threads, and
// each of them then waits less for a thread that is busy with a large request.
//
// It has an effect only after AllowSpareProcs, and only the first time. Errors are ignored.
func ShortenTimeSlices() { shortenOnce.Do(shortenTimeSlices) }

var shortenOnce sync.Once

func shortenTimeSlices() {
	// A system call filter of systemd kills the process if it forbids the call.
	filter, _ := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0)
	if !spare.allowed.Load() || (filter != 0 && os.Getenv("INVOCATION_ID") != "") {
		return
	}
	// A new thread inherits the slice of its creator, which the first pass may not have reached.
	for range 2 {
		threads, _ := os.ReadDir("/proc/self/task")
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			attr, err := unix.SchedGetAttr(id, 0)
			if err == nil && attr.Policy == unix.SCHED_NORMAL && attr.Runtime > uint64(shortSlice) {
				attr.Runtime = uint64(shortSlice)
				_ = unix.SchedSetAttr(id, attr, 0)
			}
		}
	}
}
