package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestFullMemberPausesOnlyIfOthersCanDoWithoutIt(t *testing.T) {
	reports := map[uint64]*kvdpb.FitnessResponse{
		'+': {}, 'l': {LowOnSpace: true}, 'p': {LowOnSpace: true, PausedForSpace: "/data"}, 'i': {OutOfInodes: "/data"},
	}
	for group, want := range map[string]support{ // "-" is this member, or one that is down
		"": noQuorum, "-": noQuorum, "-+": noQuorum, "--+": noQuorum, "--++": noQuorum,
		"-p+": quorumRuns, "-i+": quorumRuns, "-pp++": quorumRuns,
		"-l+": quorumStores, "-ll": quorumStores, "-l++": quorumStores,
		"-++": quorumHasSpace, "-p+++": quorumHasSpace, "--+++": quorumHasSpace,
	} {
		var voters []uint64
		for _, member := range group {
			voters = append(voters, uint64(member))
		}
		require.Equal(t, want, supportOf(voters, func(member uint64) *kvdpb.FitnessResponse { return reports[member] }), group)
	}
	require.True(t, quorumHasSpace.pauses(false))
	require.False(t, quorumStores.pauses(false), "disks that fill together keep all replicas current")
	require.True(t, quorumStores.pauses(true))
	require.False(t, quorumRuns.pauses(true), "two members that paused at once both resume")
}

func TestOutdatedStoreIsGivenUpOnlyIfCurrentDataFits(t *testing.T) {
	replica := func(held, current int64) outdatedReplica {
		return outdatedReplica{
			shard: &kvdpb.Descriptor{}, mine: &kvdpb.Replica{}, held: held, current: current,
			state: fitness.Replica{Paused: true, Spare: true},
		}
	}
	all := []outdatedReplica{replica(100, 80), replica(100, 0), replica(100, 160)}
	require.Same(t, &all[1], nextRebuild(all, -30))
	require.Nil(t, nextRebuild(all, -31))
	require.Nil(t, nextRebuild(all, 1000), "only the disk of the WAL is full")
	all[0].mine.Rebuild = true
	require.Nil(t, nextRebuild(all, -30), "one at a time")

	all = []outdatedReplica{replica(100, 120)}
	all[0].state.Paused = false
	require.Nil(t, nextRebuild(all, 50), "it may catch up from the log")
	all[0].copyWaits = true
	require.NotNil(t, nextRebuild(all, 50))
	all[0].state.Spare = false
	require.Nil(t, nextRebuild(all, 50), "the shard needs its vote")
}
