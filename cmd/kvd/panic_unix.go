//go:build unix

package main

import (
	"os"
	"runtime/debug"
	"syscall"
)

// panicsAbort makes a panic end the process with SIGABRT. By default, Go exits with code 2 after a
// panic. That is also the code of a usage error, after which supervisors do not restart kvd.
// panicsAbort also disables core dumps, because they would contain all keys. It does nothing if
// GOTRACEBACK is set.
func panicsAbort() {
	if os.Getenv("GOTRACEBACK") != "" {
		return
	}
	var cores syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_CORE, &cores) != nil {
		return
	}
	cores.Cur = 0
	if syscall.Setrlimit(syscall.RLIMIT_CORE, &cores) == nil {
		debug.SetTraceback("crash")
	}
}
