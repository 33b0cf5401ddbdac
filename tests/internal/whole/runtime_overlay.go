//go:build simulation

package whole

import (
	"net"
	"runtime"
	"sync"
	"syscall"
	_ "unsafe" // for linkname
)

// Available reports whether this binary was built with the overlay.
const Available = true

var rt = simRuntime{
	start: runtime.SimStart, process: runtime.SimProcess, enter: runtime.SimEnter,
	stop: runtime.SimStop, resume: runtime.SimContinue, clocks: runtime.SimClocks, slow: runtime.SimSlow,
	now: runtime.SimNow, heap: runtime.SimHeap, collect: runtime.SimCollect, steps: runtime.SimSteps,
	writeCoverage: coverReport,
}

// Dragonboat holds this package-level lock across a sync. A member that was killed at that point
// would block the snapshots of all others.
//
//go:linkname finalizeLock github.com/lni/dragonboat/v4/internal/server.finalizeLock
var finalizeLock sync.Mutex

// Growing the small stacks of short-lived goroutines would take 7% of a round's CPU time.
//
//go:linkname startingStackSize runtime.startingStackSize
var startingStackSize uint32

// A run exits the program, so package testing does not get to write the coverage profile.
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
