package multiraft

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/logstore"
)

// unsaved returns how many bytes of its log a node's replica would read if it restarted now.
func (n *testNode) unsaved(shard uint64) logstore.Unsaved {
	return n.host.logs.Load().MostUnsaved(func(s, _ uint64) bool { return s == shard })
}

func TestSnapshotsKeepRaftLogsWithinByteLimit(t *testing.T) {
	const bound, size = 2 << 20, 100_000
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.SnapshotBytes = bound })
	n := c.nodes[0]
	c.group(1, 1)
	c.group(2, 1)
	c.propose(2, "small")
	var want []string
	fill := func(count int) {
		for range count {
			want = append(want, fmt.Sprint(len(want), strings.Repeat("x", size)))
			c.propose(1, want[len(want)-1])
		}
	}
	within := func() {
		t.Helper()
		eventually(t, "the logs are within their bound", func() bool {
			n.host.compactor.check()
			return n.unsaved(1).Entries <= bound/size+1 && n.host.compactor.bytes() <= bound
		})
	}
	fill(100)
	within()
	first := func() (index uint64) {
		for index = 1; ; index++ {
			if entries, _, err := n.host.logs.Load().IterateEntries(nil, 0, 1, 1, index, index+1, 1); err != nil || len(entries) > 0 {
				require.NoError(t, err)
				return index
			}
		}
	}
	eventually(t, "what stays for followers takes little room", func() bool { return first() > 100-(retainedFactor+1)*bound/size })
	require.Positive(t, n.unsaved(2).Bytes, "the short log was left alone")

	// Log bytes from before a restart count toward the limit, so repeated restarts do not grow the
	// logs.
	for range 3 {
		left := n.unsaved(1)
		n.stop()
		n.start()
		n.run(ReplicaConfig{Shard: 1})
		eventually(t, "the rest was read", func() bool { return n.unsaved(1).Entries >= left.Entries })
		require.InDelta(t, left.Entries*size, n.unsaved(1).Bytes, 3*size)
		fill(bound/size - 4)
		within()
	}
	c.converged(1, want, n)
}

func TestShortLogsAreNotCompacted(t *testing.T) {
	// No single log reaches minCompactBytes, so their total may exceed the limit.
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.SnapshotBytes = minCompactBytes })
	n := c.nodes[0]
	for shard := uint64(1); shard <= 4; shard++ {
		c.group(shard, 1)
		for range 8 {
			c.propose(shard, strings.Repeat("y", 100_000))
		}
	}
	eventually(t, "the logs were looked at", func() bool {
		n.host.compactor.check()
		return n.host.compactor.threshold.Load() > 3*minCompactBytes
	})
	for shard := uint64(1); shard <= 4; shard++ {
		require.GreaterOrEqual(t, n.unsaved(shard).Entries, uint64(8), "shard %d", shard)
	}
}

func TestLogWithLargeEntriesHasHigherCompactionThreshold(t *testing.T) {
	const mib, limit = 1 << 20, defaultSnapshotBytes
	for _, c := range []struct {
		bytes, entry, total int64
		want                bool
	}{
		{mib - 1, 500, 10 * limit, false},
		{mib, 500, limit + 1, true},
		{mib, 15_000, limit + 1, false},
		{4 * mib, 15_000, limit + 1, true},
		{mib, 15_000, 4 * limit, true},
	} {
		require.Equal(t, c.want, worthCompacting(logstore.Unsaved{Bytes: c.bytes, Entries: uint64(c.bytes / c.entry)}, c.total, limit), "%+v", c)
	}
}
