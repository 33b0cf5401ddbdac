package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestSchedulerMergesSmallIdleShardsButNotBusyShard writes to the middle one of five shards. The
// scheduler must merge the two on its left and the two on its right, and leave the busy shard
// alone.
func TestSchedulerMergesSmallIdleShardsButNotBusyShard(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3, Args: noFsync("--initial-split-keys=k2,k3,k4,k5")})
	const keys = 40
	for _, p := range []string{"k1", "k2", "k3", "k4", "k5"} {
		for i := range keys {
			e.put(t, fmt.Sprintf("%s/%02d", p, i), "v")
		}
	}
	e.settled(t, 3)
	hot := load.New(t.Context())
	hot.Loop(1, 20*time.Millisecond, func(_, n int) error {
		_, err := e.cli.Put(t.Context(), "k3/hot", fmt.Sprint(n))
		return err
	})
	e.must(t, "cluster", "settings", "set", "merge-after-seconds", "6")
	e.must(t, "cluster", "settings", "set", "max-merges-per-minute", "60")
	if n := len(e.shards(t)); n != 5 {
		t.Fatalf("%d shards before anything may be merged", n)
	}
	e.must(t, "cluster", "settings", "set", "merge-small", "on")
	var starts []string
	testcluster.Eventually(t, func(context.Context) error {
		starts = nil
		for _, s := range e.shards(t) {
			starts = append(starts, s.Start)
		}
		if len(starts) > 3 {
			return fmt.Errorf("shards begin at %q", starts)
		}
		return nil
	})
	if !slices.Equal(starts[1:], []string{"k3", "k4"}) {
		t.Errorf("shards begin at %q: the one in use, from k3 to k4, was merged", starts)
	}
	// Further scheduler rounds must find nothing to do.
	for range 3 {
		if out := e.must(t, "shard", "rebalance"); !strings.Contains(out, "nothing to do") {
			t.Errorf("after the merges:\n%s", out)
		}
	}
	assert.NoError(t, hot.Stop())
	e.settled(t, 3)
	assert.Equal(t, 5*keys+1, e.count(t, "k"))
	e.sameHashes(t)
}

// TestReplicasOfLostMemberAreRebuiltOnSpareMember loses a member permanently. After the configured
// delay, its replicas must be rebuilt automatically on the spare member while clients write and
// read.
func TestReplicasOfLostMemberAreRebuiltOnSpareMember(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4, Args: []string{"--initial-split-keys=" + load.Key(300) + "," + load.Key(600)}})
	c := e.cluster
	e.putSteadyKeys(t, "v")
	// Turn off replica balancing, so that only the repair can move replicas.
	e.must(t, "cluster", "settings", "set", "balance-replicas", "off")
	shards := e.settled(t, 3)
	names := shards[0].Voters()
	lost := member(c, names[len(names)-1])
	e.must(t, "cluster", "settings", "set", "repair-after-seconds", "5")
	require.NoError(t, lost.Kill())
	stay := slices.DeleteFunc(slices.Clone(c.Members), func(m *cluster.Member) bool { return m == lost })
	rest := &env{cluster: &cluster.Cluster{Members: stay}, cli: testcluster.Client(t, c, stay...), sharded: true}
	// Requests may fail right after the member is killed. Wait until writes succeed on all shards
	// before starting the load that must not fail.
	for i := 0; i < load.Keys; i += 100 {
		testcluster.Eventually(t, func(ctx context.Context) error {
			_, err := rest.cli.Put(ctx, load.Key(i), "v")
			return err
		})
	}
	_, finish := rest.startSteady(t, load.SteadyOptions{Writers: 2})
	testcluster.Eventually(t, func(context.Context) error {
		var lacking []string
		for _, s := range rest.shards(t) {
			if voters := s.Voters(); len(voters) != 3 || slices.Contains(voters, lost.Name) {
				lacking = append(lacking, fmt.Sprintf("%+v", s))
			}
		}
		if len(lacking) > 0 {
			return fmt.Errorf("these lack a replica: %q", lacking)
		}
		return nil
	})
	finish()
	rest.settled(t, 3)
	assert.Equal(t, load.Keys, rest.count(t, load.Prefix))
	rest.sameHashes(t)
}
