package chart

import (
	"context"
	"sync"
	"testing"
	"time"
)

// control is a steady write load on a release that no test changes. It measures the delays that the
// machine's load causes.
var control struct {
	begin sync.Once

	mu    sync.Mutex
	waits []wait
}

// wait records a slow write.
type wait struct {
	ended time.Time
	took  time.Duration
}

const slowWrite = 50 * time.Millisecond

func startControl(t *testing.T) {
	t.Helper()
	control.begin.Do(func() {
		r := &release{t: t, name: "control", values: append(smallPods, "initialMembers=1", "replicas=1")}
		r.helm("install")
		r.pods(1)
		cli := r.dial(nil)
		// This goroutine runs until the test process exits.
		go func() {
			for range time.Tick(writeInterval) {
				began := time.Now()
				if _, err := cli.Put(context.Background(), "control", began.String()); err != nil {
					continue
				}
				if took := time.Since(began); took > slowWrite {
					control.mu.Lock()
					control.waits = append(control.waits, wait{time.Now(), took})
					control.mu.Unlock()
				}
			}
		}()
	})
}

// machineDelay returns the duration of the slowest control write that ended after since.
func machineDelay(since time.Time) (longest time.Duration) {
	control.mu.Lock()
	defer control.mu.Unlock()
	for _, w := range control.waits {
		if w.ended.After(since) {
			longest = max(longest, w.took)
		}
	}
	return longest
}
