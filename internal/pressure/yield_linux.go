package pressure

import (
	"runtime"
	"syscall"
)

// Yield lets other runnable goroutines and processes go first. It returns immediately if there are
// none.
func Yield() {
	runtime.Gosched()
	_, _, _ = syscall.Syscall(syscall.SYS_SCHED_YIELD, 0, 0, 0)
}
