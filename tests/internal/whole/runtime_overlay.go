//go:build simulation

package whole

import (
	"net"
	"runtime"
	"sync"
	"syscall"
	_ "unsafe" // for linkname
)

// Available reports whether this binary was built with the patched Go runtime (package overlay)
// that the simulator needs.
const Available = true

var rt = simRuntime{
	start: runtime.SimStart, process: runtime.SimProcess, enter: runtime.SimEnter,
	stop: runtime.SimStop, resume: runtime.SimContinue, clocks: runtime.SimClocks, slow: runtime.SimSlow,
	now: runtime.SimNow, heap: runtime.SimHeap, collect: runtime.SimCollect, steps: runtime.SimSteps,
	writeCoverage: coverReport,
}

// finalizeLock is a package-level lock that Dragonboat holds across a sync. Each simulated process
// gets its own copy, because a member that was killed while holding the lock would otherwise block
// the snapshots of all other members.
//
//go:linkname finalizeLock github.com/lni/dragonboat/v4/internal/server.finalizeLock
var finalizeLock sync.Mutex

// startingStackSize is the runtime's initial goroutine stack size, which install raises. Growing
// the small stacks of short-lived goroutines would take 7% of a simulation's CPU time.
//
//go:linkname startingStackSize runtime.startingStackSize
var startingStackSize uint32

// coverReport writes the coverage profile. The simulator must call it, because a simulation exits
// the program before package testing would write the profile.
//
//go:linkname coverReport testing.coverReport
func coverReport()

func (w *World) install(mistake string) {
	startingStackSize = 16 << 10
	runtime.SimMistake, sync.SimGlobal = mistake, &finalizeLock
	net.SimDial = w.Network.dial
	syscall.SimHook = w.syscall
	for trap, mask := range pointerArguments {
		syscall.SimPointers[trap] = mask
	}
}
