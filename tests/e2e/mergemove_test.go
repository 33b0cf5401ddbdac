package e2e

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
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

func sorted(names []string) []string {
	slices.Sort(names)
	return names
}
