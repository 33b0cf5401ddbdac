package process

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// spareProcs is how much WantSpareProcs raises GOMAXPROCS.
	spareProcs = 4
	// spareFor is the shortest time for which GOMAXPROCS stays raised. Each change briefly stops
	// all goroutines, so changes must be rare.
	spareFor = 10 * time.Second
)

// spare is the state of WantSpareProcs.
var spare struct {
	// wanted is set if WantSpareProcs was called since the timer last checked.
	allowed, wanted atomic.Bool

	mu sync.Mutex
	// added is the amount by which GOMAXPROCS is currently raised.
	added int
}

// CPUs returns the number of CPUs that the process may use. It equals GOMAXPROCS without the
// increase by WantSpareProcs.
func CPUs() int {
	spare.mu.Lock()
	defer spare.mu.Unlock()
	return runtime.GOMAXPROCS(0) - spare.added
}

// AllowSpareProcs enables WantSpareProcs. Only a program's main package may call it, and only if
// the user has not set GOMAXPROCS.
func AllowSpareProcs() { spare.allowed.Store(true) }

// CanSpareProcs reports whether WantSpareProcs has any effect. It has none if Go has lowered
// GOMAXPROCS for a cgroup CPU limit. More threads would use up the quota early in each period, and
// the kernel would then pause the whole process.
func CanSpareProcs() bool { return spare.allowed.Load() && CPUs() == runtime.NumCPU() }

// HasSpareProcs reports whether WantSpareProcs has currently raised GOMAXPROCS.
func HasSpareProcs() bool { return CPUs() < runtime.GOMAXPROCS(0) }

// WantSpareProcs raises GOMAXPROCS above the number of CPUs, until it has not been called for a
// while. It does not block.
//
// While long-running goroutines occupy all of the Go scheduler's processors, the scheduler polls
// the network and preempts them only every 10 ms. A small request pays that delay at each of its
// steps. With spare processors, each step gets a thread at once, and the kernel runs it promptly.
// The extra threads cost some throughput, so they are added only on demand.
func WantSpareProcs() {
	if spare.allowed.Load() && !spare.wanted.Swap(true) {
		go raiseProcs()
	}
}

func raiseProcs() {
	spare.mu.Lock()
	defer spare.mu.Unlock()
	if cpus := runtime.NumCPU(); spare.added == 0 && runtime.GOMAXPROCS(0) == cpus {
		spare.added = spareProcs
		runtime.GOMAXPROCS(cpus + spareProcs)
		time.AfterFunc(spareFor, lowerProcs)
	}
}

func lowerProcs() {
	spare.mu.Lock()
	defer spare.mu.Unlock()
	if spare.wanted.Swap(false) {
		time.AfterFunc(spareFor, lowerProcs)
		return
	}
	spare.added = 0
	runtime.SetDefaultGOMAXPROCS()
}
