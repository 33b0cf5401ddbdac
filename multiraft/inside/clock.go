package inside

import (
	"bytes"
	"fmt"
	"reflect"
	"runtime"
	"time"
	"unsafe"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
)

// These two are all that Dragonboat's own clock does when it strikes.

//go:linkname sendTickMessage github.com/lni/dragonboat/v4.(*NodeHost).sendTickMessage
func sendTickMessage(nh *dragonboat.NodeHost, nodes []unsafe.Pointer, tick uint64)

//go:linkname setAllStepReady github.com/lni/dragonboat/v4.(*engine).setAllStepReady
func setAllStepReady(engine unsafe.Pointer, nodes []unsafe.Pointer)

const (
	never = 200 * 365 * 24 * time.Hour
	// clockPatience bounds the wait for a goroutine to begin.
	clockPatience = time.Minute
)

// Open makes a node host whose own clock stands still: time goes by for its replicas by Tick alone,
// each call of which counts as cfg.RTTMillisecond.
//
// The clock takes its pace from the configuration once, when its goroutine begins. So it is given
// one at which it never strikes, and the real one is put in its place for all that counts in ticks.
func Open(cfg config.NodeHostConfig) (*dragonboat.NodeHost, *Engine, error) {
	tick := cfg.RTTMillisecond
	cfg.RTTMillisecond = uint64(never.Milliseconds())
	before := clocksBegun()
	nh, err := dragonboat.NewNodeHost(cfg)
	if nh == nil {
		return nil, nil, err
	}
	e, err := engineOf(nh)
	if err == nil {
		err = setPace(nh, tick, before)
	}
	if err != nil {
		nh.Close()
		return nil, nil, err
	}
	return nh, e, nil
}

// setPace waits until the clock that the calling goroutine has started last has read its pace.
// Nothing but its stack tells that.
func setPace(nh *dragonboat.NodeHost, tick uint64, before map[string]bool) error {
	pace, err := field(reflect.ValueOf(nh), "nhConfig", "RTTMillisecond")
	if err != nil {
		return err
	}
	look := time.NewTicker(time.Millisecond)
	defer look.Stop()
	for began := time.Now(); time.Since(began) < clockPatience; <-look.C {
		for clock, waits := range clocksBegun() {
			if _, older := before[clock]; waits && !older {
				store(pace.Addr().Interface().(*uint64), tick)
				return nil
			}
		}
	}
	return fmt.Errorf("%w: its clock was not found", errOtherVersion)
}

// store is hidden from the race detector, which cannot know what a stack has told.
//
//go:norace
//go:noinline
func store(to *uint64, v uint64) { *to = v }

// clocksBegun lists, by their goroutines' numbers, the clocks that the calling goroutine has
// started, and whether they wait for their time to strike.
func clocksBegun() map[string]bool {
	var dump []byte
	for size := 256 << 10; dump == nil; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			dump = buf[:n]
		}
	}
	// Each begins like "goroutine 7 [select]:", and the caller's is the first.
	number := func(stack []byte) string { return string(bytes.SplitN(stack, []byte(" "), 3)[1]) }
	creator, clocks := []byte(" in goroutine "+number(dump)+"\n"), map[string]bool{}
	for stack := range bytes.SplitSeq(dump, []byte("\n\n")) {
		if bytes.Contains(stack, []byte("(*NodeHost).tickWorkerMain(")) && bytes.Contains(stack, creator) {
			head, _, _ := bytes.Cut(stack, []byte("\n"))
			clocks[number(stack)] = bytes.Contains(head, []byte("[select"))
		}
	}
	return clocks
}

// Tick lets one tick go by for some replicas. number counts the strikes of the caller's clock: by
// it Dragonboat tells the time for requests.
func (e *Engine) Tick(replicas []*Replica, number uint64) {
	nodes := make([]unsafe.Pointer, len(replicas))
	for i, r := range replicas {
		nodes[i] = r.node
	}
	sendTickMessage(e.nh, nodes, number)
	setAllStepReady(e.engine, nodes)
}
