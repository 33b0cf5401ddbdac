package pressure

import (
	"fmt"
	"os"
	"runtime/metrics"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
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

// endGrace is how long ExitProcess's callback has to shut the process down.
const endGrace = 10 * time.Second

// ExitProcess exits the process with code 1 after an unrecoverable error, such as a disk failure,
// and logs the reason. It does not panic, because a panic would look like a bug. If the callback
// tell is not nil, ExitProcess calls it first and waits endGrace for an orderly shutdown. tell must
// not block.
func ExitProcess(log *zap.Logger, tell func(error), err error) {
	if tell != nil {
		tell(err)
		<-time.After(endGrace)
	}
	log.WithOptions(zap.AddStacktrace(zapcore.InvalidLevel)).Fatal("exiting after an unrecoverable error", zap.Error(err))
}
