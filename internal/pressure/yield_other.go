//go:build !linux

package pressure

import "runtime"

// Yield lets goroutines that are ready to run go first.
func Yield() { runtime.Gosched() }
