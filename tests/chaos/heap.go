package chaos

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const (
	// pebbleAllocator is the name of the function that allocates Pebble's memtables and block
	// cache. The leak check ignores this memory, because it grows with the data and has its own
	// limits.
	//
	// The memory appears in Go heap profiles in two cases: always in builds without cgo, and with a
	// probability of one half in a process that runs with the race detector.
	pebbleAllocator = "github.com/cockroachdb/pebble/v2/internal/manual.New"
	// heapSampleBytes is the average number of allocated bytes between two samples of a Go heap
	// profile.
	heapSampleBytes = 512 << 10
)

// profileHeap makes a member collect garbage, and returns its live heap by allocating function.
func profileHeap(ctx context.Context, m *cluster.Member) (map[string]int64, error) {
	code, body, err := probe.Get(ctx, http.DefaultClient, m.ClientURL+"/debug/pprof/heap?gc=1&debug=1")
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("heap profile of %s: status %d", m.Name, code)
	}
	return parseHeapProfile(string(body)), err
}

// parseHeapProfile estimates the bytes in use by function from a heap profile in text form. Each
// record has a line of sampled counts, followed by its stack, innermost function first.
func parseHeapProfile(text string) map[string]int64 {
	inUse := map[string]int64{}
	var objects, bytes float64
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "#") {
			if _, err := fmt.Sscanf(line, "%f: %f", &objects, &bytes); err != nil {
				objects = 0
			}
		} else if frame := strings.Fields(line); objects > 0 && len(frame) > 2 {
			function, _, _ := strings.Cut(frame[2], "+0x")
			sampled := 1 - math.Exp(-bytes/objects/heapSampleBytes)
			inUse[function] += int64(bytes / sampled)
			objects = 0
		}
	}
	return inUse
}
