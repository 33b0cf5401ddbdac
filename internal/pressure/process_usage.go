package pressure

import (
	"fmt"
	"os"
	"runtime/metrics"
	"syscall"
	"time"
)

// CPUTime is the processor time that this process has used; zero if unknown.
func CPUTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// ResidentMemory returns the process's resident set size in bytes. If the operating system does not
// report it, as on macOS, ResidentMemory returns the memory mapped by the Go runtime.
func ResidentMemory() int64 {
	statm, _ := os.ReadFile("/proc/self/statm")
	var mapped, resident int64 // in pages
	if _, err := fmt.Sscan(string(statm), &mapped, &resident); err == nil {
		return resident * int64(os.Getpagesize())
	}
	sample := []metrics.Sample{{Name: "/memory/classes/total:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}
