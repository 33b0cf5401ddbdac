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

// beginPatience bounds the wait for a goroutine to begin.
const beginPatience = time.Minute

// Open makes a node host without a monitor, and whose own clock stands still: time goes by for its
// replicas by Tick alone, each call of which counts as cfg.RTTMillisecond.
func Open(cfg config.NodeHostConfig) (*dragonboat.NodeHost, *Engine, error) {
	tick := cfg.RTTMillisecond
	cfg.RTTMillisecond = uint64(never.Milliseconds())
	before := begun()
	nh, err := dragonboat.NewNodeHost(cfg)
	if nh == nil {
		return nil, nil, err
	}
	e, err := engineOf(nh)
	if err == nil {
		err = awaitRest(before)
	}
	if err == nil {
		err = errors.Join(setPace(nh, tick), dismissMonitor(nh))
	}
	if err != nil {
		nh.Close()
		return nil, nil, err
	}
	return nh, e, nil
}

// clockAndMonitor are the functions that these two run.
var clockAndMonitor = [][]byte{[]byte("(*NodeHost).tickWorkerMain("), []byte("(*NodeHost).nodeMonitorMain(")}

// awaitRest returns when a clock and a monitor that were not there before have read what they begin
// with, and wait. Nothing but their stacks tells that.
func awaitRest(before map[string]bool) error {
	look := time.NewTicker(time.Millisecond)
	defer look.Stop()
	for began := time.Now(); time.Since(began) < beginPatience; <-look.C {
		waiting := 0
		for goroutine, waits := range begun() {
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

// store is hidden from the race detector, which cannot know what a stack has told.
//
//go:norace
//go:noinline
func store[T any](to *T, v T) { *to = v }

// begun lists, by their numbers, the goroutines of clocks and monitors that the calling one has
// started, and whether they wait.
func begun() map[string]bool {
	var dump []byte
	for size := 256 << 10; dump == nil; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			dump = buf[:n]
		}
	}
	// Each begins like "goroutine 7 [select]:", and the caller's is the first.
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
