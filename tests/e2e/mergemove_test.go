package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestMergeFirstMovesReplicasOfBothShardsToSameMembers merges, under load, two shards whose
// replicas are on different members. The merge must first move the right shard's replicas to the
// left shard's members.
func TestMergeFirstMovesReplicasOfBothShardsToSameMembers(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4, Args: noFsync()})
	c := e.cluster
	e.putSteadyKeys(t, "v")
	middle := load.Key(load.Keys / 2)
	e.split(t, middle)
	before := e.settled(t, 3)
	left, right := before[0], before[1]
	var away string
	for _, m := range c.Members {
		if !slices.Contains(right.Voters(), m.Name) {
			away = m.Name
		}
	}
	e.must(t, "shard", "move", fmt.Sprint(right.ID), right.Voters()[0], away)

	_, finish := e.startSteady(t, load.SteadyOptions{Writers: 3})
	e.merge(t, left.ID)
	finish()
	after := e.settled(t, 3)
	if len(after) != 1 || after[0].ID != left.ID {
		t.Fatalf("after the merge there are %+v", after)
	}
	if had, has := left.Voters(), after[0].Voters(); !slices.Equal(sorted(had), sorted(has)) {
		t.Errorf("shard %d was on %v and is on %v", left.ID, had, has)
	}
	e.sameHashes(t)
}

// TestMergeWithSlowMoveIsListedCanBeCanceledAndSurvivesItsCaller holds up a merge's replica move
// with a rate limit, until the command has timed out.
func TestMergeWithSlowMoveIsListedCanBeCanceledAndSurvivesItsCaller(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4, Args: noFsync("--initial-split-keys=m")})
	e.must(t, "cluster", "settings", "set", "balance-replicas", "off")
	shards := e.settled(t, 3)
	require.NotEqual(t, sorted(shards[0].Voters()), sorted(shards[1].Voters()))
	value := make([]byte, 1<<20)
	for i := range 8 {
		_, _ = rand.Read(value) // never fails
		e.put(t, fmt.Sprint("z", i), string(value))
	}
	e.must(t, "cluster", "settings", "set", "copy-bytes-per-second", "65536")
	const running = "merge shard 3 into shard 2: an operator requested it"
	abandon := func() {
		testcluster.Eventually(t, func(context.Context) error {
			_, err := e.kvctl(t, "--command-timeout=2s", "shard", "merge", "2")
			require.Error(t, err, "the move takes minutes")
			if out := e.must(t, "shard", "rebalance", "--list"); !strings.Contains(out, running) {
				return fmt.Errorf("the merge is not listed:\n%s", out)
			}
			return nil
		})
	}

	abandon()
	require.Contains(t, e.must(t, "shard", "cancel", "2"), "merge of shard 3 into shard 2")
	require.NotContains(t, e.must(t, "shard", "rebalance", "--list"), running)
	require.ElementsMatch(t, shards[1].Voters(), e.settled(t, 3)[1].Voters())

	abandon()
	e.must(t, "cluster", "settings", "reset", "copy-bytes-per-second")
	testcluster.Eventually(t, func(context.Context) error {
		if now := e.shards(t); len(now) != 1 {
			return fmt.Errorf("the shards are not merged: %+v", now)
		}
		return nil
	})
	require.Equal(t, 8, e.count(t, "z"))
}

func sorted(names []string) []string {
	slices.Sort(names)
	return names
}
