package inside

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
)

// startTimeout limits how long Open waits for Dragonboat's tick and monitor goroutines to start.
const startTimeout = time.Minute

// Open creates a Dragonboat node host whose own tick and monitor goroutines are disabled. Its
// replicas get ticks only from [Engine.Tick], and each tick counts as cfg.RTTMillisecond
// milliseconds.
func Open(cfg config.NodeHostConfig) (*dragonboat.NodeHost, *Engine, error) {
	tick := cfg.RTTMillisecond
	cfg.RTTMillisecond = uint64(never.Milliseconds())
	before := backgroundGoroutines()
	nh, err := dragonboat.NewNodeHost(cfg)
	if nh == nil {
		return nil, nil, err
	}
	e, err := engineOf(nh)
	if err == nil {
		err = awaitParked(before)
	}
	if err == nil {
		err = errors.Join(setTickInterval(nh, tick), dismissMonitor(nh))
	}
	if err != nil {
		nh.Close()
		return nil, nil, err
	}
	return nh, e, nil
}

// clockAndMonitor holds the function names that identify Dragonboat's tick goroutine and monitor
// goroutine in a stack dump.
var clockAndMonitor = [][]byte{[]byte("(*NodeHost).tickWorkerMain("), []byte("(*NodeHost).nodeMonitorMain(")}

// awaitParked waits until the tick goroutine and the monitor goroutine of a new Dragonboat node
// host have read their initial values and are blocked. It polls the goroutine stacks, because
// nothing else shows that state. The argument lists the goroutines of older node hosts, which are
// ignored.
func awaitParked(before map[string]bool) error {
	look := time.NewTicker(time.Millisecond)
	defer look.Stop()
	for began := time.Now(); time.Since(began) < startTimeout; <-look.C {
		waiting := 0
		for goroutine, waits := range backgroundGoroutines() {
			if _, older := before[goroutine]; waits && !older {
				waiting++
			}
		}
		if waiting == len(clockAndMonitor) {
			return nil
		}
	}
	return fmt.Errorf("%w: its clock and its monitor were not found", errOtherVersion)
}

// store assigns v to *to without the race detector seeing the write. It is used for fields that
// Dragonboat's goroutines have read earlier. awaitParked ensures that those reads have finished,
// but the race detector cannot see that ordering and would report a race.
//
//go:norace
//go:noinline
func store[T any](to *T, v T) { *to = v }

// backgroundGoroutines finds the Dragonboat tick and monitor goroutines that the calling goroutine
// has started. It maps each goroutine's ID to whether it is blocked in a select.
func backgroundGoroutines() map[string]bool {
	var dump []byte
	for size := 256 << 10; dump == nil; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			dump = buf[:n]
		}
	}
	// Each stack begins like "goroutine 7 [select]:". The caller's stack comes first.
	number := func(stack []byte) string { return string(bytes.SplitN(stack, []byte(" "), 3)[1]) }
	creator, found := []byte(" in goroutine "+number(dump)+"\n"), map[string]bool{}
	for stack := range bytes.SplitSeq(dump, []byte("\n\n")) {
		for _, function := range clockAndMonitor {
			if bytes.Contains(stack, function) && bytes.Contains(stack, creator) {
				head, _, _ := bytes.Cut(stack, []byte("\n"))
				found[number(stack)] = bytes.Contains(head, []byte("[select"))
			}
		}
	}
	return found
}
