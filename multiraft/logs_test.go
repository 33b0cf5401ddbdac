package multiraft

import (
	"maps"
	"slices"
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// The membership that Log computes must match Dragonboat's, for a voter and for a learner, and
// whether or not the log was truncated.
func TestStoppedReplicasLogShowsItsCommandsAndMembership(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	c.group(1, 3)
	c.group(2, 2)
	last := c.nodes[2]
	leader := c.leader(2)
	m, err := leader.host.Membership(c.ctx(), 2)
	require.NoError(t, err)
	require.NoError(t, leader.host.AddNonVoting(c.ctx(), 2, 3, 3, m.ConfigChangeID))
	last.run(ReplicaConfig{Shard: 2, Join: true, NonVoting: true})
	var want []string
	for _, cmd := range []string{"a", "b", "c", "d"} {
		want = append(want, cmd)
		c.propose(1, cmd)
		c.propose(2, cmd)
		c.converged(1, want, last)
		c.converged(2, want, last)
		if cmd == "b" {
			require.NoError(t, last.host.RequestSnapshot(c.ctx(), 1, true, 0))
		}
	}
	groups := map[uint64]Membership{}
	for shard := uint64(1); shard <= 2; shard++ {
		groups[shard], err = c.leader(shard).host.Membership(c.ctx(), shard)
		require.NoError(t, err)
	}
	for _, n := range c.nodes {
		n.stop()
	}

	logs, err := OpenLogs(last.config())
	require.NoError(t, err)
	for shard, group := range groups {
		log, err := logs.Log(shard, 3)
		require.NoError(t, err)
		require.True(t, log.Member)
		require.Equal(t, shard == 2, log.Whole)
		require.Equal(t, group.ConfigChangeID, log.group.changeID)
		require.ElementsMatch(t, slices.Collect(maps.Keys(group.Voters)), slices.Collect(maps.Keys(log.group.voters)))
		require.ElementsMatch(t, slices.Collect(maps.Keys(group.NonVoting)), slices.Collect(maps.Keys(log.group.nonVoting)))
	}
	var read []string
	require.NoError(t, logs.Commands(2, 3, 0, func(cmd []byte) error { read = append(read, string(cmd)); return nil }))
	require.Equal(t, want, read)
	empty, err := logs.Log(9, 3)
	require.NoError(t, err)
	require.Zero(t, empty.Last)
	require.False(t, empty.Member)
	require.NoError(t, logs.Close())
}

// A log is truncated at a snapshot, whose index can exceed the applied index because state machines
// do not see membership changes. Commands must still return the unapplied commands of such a log.
func TestUnappliedCommandsCanStillBeReadAfterLogCompaction(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	c.group(1, 1)
	n := c.propose(1, "a")
	for range 2 {
		m, err := n.host.Membership(c.ctx(), 1)
		require.NoError(t, err)
		if len(m.NonVoting) == 0 {
			require.NoError(t, n.host.AddNonVoting(c.ctx(), 1, 7, 7, m.ConfigChangeID))
		} else {
			require.NoError(t, n.host.RemoveReplica(c.ctx(), 1, 7, m.ConfigChangeID))
		}
	}
	require.NoError(t, n.host.RequestSnapshot(c.ctx(), 1, true, 0))
	c.propose(1, "b")
	n.stop()
	disk := &memory{disk: n.machine(1).disk}
	applied, err := disk.Open(nil)
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, disk.commands())

	logs, err := OpenLogs(n.config())
	require.NoError(t, err)
	defer func() { require.NoError(t, logs.Close()) }()
	log, err := logs.Log(1, 1)
	require.NoError(t, err)
	require.Greater(t, log.Last, applied+2)
	var read []string
	add := func(cmd []byte) error { read = append(read, string(cmd)); return nil }
	require.NoError(t, logs.Commands(1, 1, applied, add))
	require.Equal(t, []string{"b"}, read)
	require.NoError(t, logs.Commands(1, 1, log.Last, add))
	require.Len(t, read, 1)
	// If the state machine is older than the snapshot, it has not installed the snapshot yet.
	require.ErrorIs(t, logs.Commands(1, 1, applied-1, add), ErrUnrecovered)
	require.Len(t, read, 1)
}

func TestOpenLogsReturnsNilForUnusedDirectory(t *testing.T) {
	logs, err := OpenLogs(Config{Dir: t.TempDir(), MemberID: 1, DeploymentID: 2})
	require.NoError(t, err)
	require.Nil(t, logs)
}

// Membership changes that are invalid, or based on an outdated membership, are ignored.
func TestMembershipReplayIgnoresInvalidChanges(t *testing.T) {
	g := newGroup(raftpb.Membership{})
	index := uint64(0)
	change := func(kind raftpb.ConfigChangeType, id uint64, address string, on uint64, initial bool) {
		index++
		g.apply(&raftpb.ConfigChange{Type: kind, ReplicaID: id, Address: address, ConfigChangeId: on, Initialize: initial}, index)
	}
	change(raftpb.AddNode, 1, "a", 0, true)
	change(raftpb.AddNode, 2, "b", 0, true)
	require.Equal(t, map[uint64]string{1: "a", 2: "b"}, g.voters)
	change(raftpb.AddNode, 3, "c", 1, false) // on an older membership
	change(raftpb.AddNode, 3, "b", 2, false) // another replica's address
	change(raftpb.AddNonVoting, 2, "b", 2, false)
	require.Equal(t, uint64(2), g.changeID)
	change(raftpb.AddNonVoting, 3, "c", 2, false)
	require.Equal(t, map[uint64]string{3: "c"}, g.nonVoting)
	change(raftpb.AddNode, 3, "d", index, false) // a promotion with a different address
	require.Len(t, g.voters, 2)
	change(raftpb.AddNode, 3, "c", g.changeID, false)
	require.Len(t, g.voters, 3)
	change(raftpb.RemoveNode, 2, "", g.changeID, false)
	change(raftpb.AddNode, 2, "b", g.changeID, false) // it was removed
	require.Equal(t, map[uint64]string{1: "a", 3: "c"}, g.voters)
	change(raftpb.RemoveNode, 1, "", g.changeID, false)
	change(raftpb.RemoveNode, 3, "", g.changeID, false) // the last voter
	require.Equal(t, map[uint64]string{3: "c"}, g.voters)
}
