package process

import (
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// shortSlice replaces Linux's default time slice of 0.7 to 3 ms.
const shortSlice = uint64(300 * time.Microsecond)

// timeSlices is the state of UseShortSlices. usual is the time slice to restore, or 0 if the slices
// have not been shortened.
var timeSlices struct {
	mu    sync.Mutex
	usual uint64
}

// UseShortSlices asks Linux (6.12 or later) to give this process's threads shorter time slices, or
// the usual ones again. A small request passes through many threads, and with short slices each of
// them waits less for a thread that is busy with a large request. But they lower the throughput of
// small requests by about a tenth, so use them only while there are large ones.
//
// It has an effect only after AllowSpareProcs. Errors are ignored.
func UseShortSlices(short bool) {
	timeSlices.mu.Lock()
	defer timeSlices.mu.Unlock()
	if short == (timeSlices.usual != 0) || !spare.allowed.Load() {
		return
	}
	if !short {
		replaceSlices(shortSlice, timeSlices.usual)
		timeSlices.usual = 0
		return
	}
	// A system call filter of systemd kills the process if it forbids the call.
	if filter, _ := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0); filter != 0 && os.Getenv("INVOCATION_ID") != "" {
		return
	}
	if attr, err := unix.SchedGetAttr(0, 0); err == nil && attr.Policy == unix.SCHED_NORMAL && attr.Runtime > shortSlice {
		timeSlices.usual = attr.Runtime
		replaceSlices(attr.Runtime, shortSlice)
	}
}

func replaceSlices(from, to uint64) {
	// A new thread inherits the slice of its creator, which the first pass may not have reached.
	for range 2 {
		threads, _ := os.ReadDir("/proc/self/task")
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			if attr, err := unix.SchedGetAttr(id, 0); err == nil && attr.Runtime == from {
				attr.Runtime = to
				_ = unix.SchedSetAttr(id, attr, 0)
			}
		}
	}
}
