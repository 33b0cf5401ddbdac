//go:build unix

package main

import (
	"os"
	"runtime/debug"
	"syscall"
)

// panicsAbort makes a panic end the process with SIGABRT. Go's exit code for a panic is 2, like a
// usage error, after which supervisors do not restart. Core dumps are disabled because they would
// contain all keys. Setting GOTRACEBACK overrides both.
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
