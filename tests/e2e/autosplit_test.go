package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestSchedulerSplitsShardThatExceedsSizeLimit checks that the scheduler splits a shard under load
// once it exceeds the split-bytes setting.
func TestSchedulerSplitsShardThatExceedsSizeLimit(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3, Args: noFsync("--memtable-bytes=4194304")})
	e.putSteadyKeys(t, "v")
	if out := e.must(t, "shard", "rebalance"); !strings.Contains(out, "nothing to do") {
		t.Errorf("a cluster at rest decided:\n%s", out)
	}
	e.must(t, "cluster", "settings", "set", "split-bytes", "1MiB")
	_, finish := e.startSteady(t, load.SteadyOptions{Writers: 2})
	const keys = 640
	rng := rand.New(rand.NewPCG(1, 2))
	value := make([]byte, 16<<10)
	for i := range keys {
		for j := range value {
			value[j] = byte(rng.Uint32())
		}
		e.put(t, fmt.Sprintf("big/%04d", i), string(value))
	}
	testcluster.Eventually(t, func(context.Context) error {
		// Run the scheduler now instead of waiting for its next periodic run.
		e.must(t, "shard", "rebalance")
		if n := len(e.shards(t)); n < 2 {
			return fmt.Errorf("%d shards", n)
		}
		return nil
	})
	e.must(t, "cluster", "settings", "set", "split-by-size", "off")
	finish()
	assert.Equal(t, keys, e.count(t, "big/"))
	e.settled(t, 3)
}
