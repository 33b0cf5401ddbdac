package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// One shard gets more writes than the cluster can handle for an hour, and then very few.
func TestOverloadedShardSpreadsQuicklyAndReturns(t *testing.T) {
	stock, direct, disks := Machines{GatewayCPU: 5e-5, FollowerShare: 0.4}, Machines{FollowerShare: 0.15}, Machines{WriteDisk: 1e-4}
	for _, c := range []struct {
		name              string
		machines          Machines
		members, replicas int
		// gain is the least increase in throughput after two minutes.
		gain   float64
		shards int
	}{
		{"stock", stock, 1, 1, 1, 1}, {"stock", stock, 3, 3, 1, 1}, {"stock", stock, 5, 5, 1, 1}, {"stock", stock, 7, 5, 1.25, 3},
		{"stock", stock, 9, 5, 1.5, 4}, {"stock", stock, 9, 3, 1.65, 4}, {"stock", stock, 30, 3, 2, 16},
		{"direct", direct, 3, 3, 1.7, 3}, {"direct", direct, 9, 5, 3, 12},
		{"disks", disks, 3, 3, 1, 1}, {"disks", disks, 9, 5, 1.45, 5}, {"disks", disks, 9, 3, 2.9, 3},
	} {
		t.Run(fmt.Sprintf("%s-%d-%d", c.name, c.members, c.replicas), func(t *testing.T) {
			c.machines.Throttle = true
			for seed := range uint64(5) {
				w, err := New(Config{Seed: seed, Members: c.replicas, Shards: 1, Bandwidth: 200 * mib, Sample: 5 * time.Second, Noise: 0.1,
					Settings: &kvdpb.ClusterSettings{Replicas: proto.Uint32(uint32(c.replicas))}, WriteCPU: 1e-5, Machines: c.machines,
					Load: func(at time.Duration) Load { return Load{Bytes: 200 * mib, Writes: pick(at <= time.Hour, 1e7, 100)} }})
				require.NoError(t, err)
				require.NoError(t, w.Join(c.members-c.replicas))
				w.Run(2 * time.Hour)
				r := Result{Samples: w.samples}
				start, soon, later, end := r.at(0), r.at(2*time.Minute), r.at(15*time.Minute), r.at(time.Hour)
				t.Logf("seed %d: gain %.2f, later %.2f; %d shards; operations %d, %d, %d, %d", seed, soon.Served/start.Served, end.Served/start.Served,
					end.Shards, soon.Counts.operations(), later.Counts.operations(), end.Counts.operations(), w.counts.operations())
				assert.GreaterOrEqual(t, min(soon.Served, end.Served)/start.Served, c.gain)
				assert.LessOrEqual(t, end.Shards, c.shards)
				assert.LessOrEqual(t, end.Counts.operations()-later.Counts.operations(), max(c.members/3, 2), "it settles")
				assert.EqualValues(t, end.Shards, r.Last().Owners.Max, "one member owns all shards again")
				assert.Less(t, w.counts.LastDecision, 90*time.Minute)
				assert.Empty(t, w.Rejections())
			}
		})
	}
}

func TestTwoHundredUnequalMembersSettleUnderShiftingOverload(t *testing.T) {
	t.Parallel()
	r, err := Play(overloaded(seed, true))
	require.NoError(t, err)
	for _, c := range r.Claims {
		t.Logf("%s: %s", c.What, c.Got)
		assert.True(t, c.Holds, "%s: %s, %s", c.What, c.Got, c.Bound)
	}
}

// With a low threshold, members are overloaded by their clients alone.
func TestSpreadingLosesNoThroughputWithAnyThreshold(t *testing.T) {
	t.Parallel()
	for _, threshold := range []uint32{10, 50, 100} {
		for _, members := range []int{5, 9, 15} {
			for _, gateway := range []float64{2e-5, 5e-5, 2e-4} {
				w, err := New(Config{Seed: seed, Members: 3, Shards: 1, Bandwidth: 200 * mib, Sample: 10 * time.Second, Noise: 0.1, WriteCPU: 1e-5,
					Settings: &kvdpb.ClusterSettings{SpreadOwnersCpu: &threshold}, Machines: Machines{GatewayCPU: gateway, Throttle: true},
					Load: func(time.Duration) Load { return Load{Bytes: 200 * mib, Writes: 1e7} }})
				require.NoError(t, err)
				require.NoError(t, w.Join(members-3))
				w.Run(15 * time.Minute)
				require.GreaterOrEqual(t, w.served, w.samples[0].Served)
				require.Empty(t, w.Rejections())
			}
		}
	}
}
