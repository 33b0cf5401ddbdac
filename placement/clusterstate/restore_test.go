package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestRestoreTakesOneBackupAndOpensAtOnce(t *testing.T) {
	begin := func(hash uint32) *kvdpb.StandbyCommand {
		c := follow(77) // older backups are named after the cluster ID, which a new cluster may share
		c.GetFollow().Restore = &kvdpb.StandbyRestore{Revision: 50, Hash: hash}
		return c
	}
	finish := func(session uint64, bump int64) *kvdpb.StandbyCommand {
		return &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Finish{Finish: &kvdpb.StandbyFinish{Bump: bump}}}
	}
	for bump, compacted := range map[int64]int64{0: 0, 1000: 1050} {
		s := freshState(t)
		want(t, invalid, do(s, begin(1)))
		want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level8), Members: s.Everybody()}))
		want(t, none, do(s, begin(1)))
		for _, other := range []*kvdpb.StandbyCommand{begin(2), follow(5), advance(1, 1, 50), open(1, 1), finish(1, -1)} {
			want(t, invalid, do(s, other))
		}
		want(t, none, do(s, begin(1)))
		want(t, kvdpb.PlacementResult_STALE, do(s, finish(1, bump)))
		require.True(t, s.Auth.Standby().Copying)

		want(t, none, do(s, finish(2, bump)))
		want(t, invalid, do(s, begin(1)))
		do(s, &kvdpb.PlacementRelease{Epoch: 1, NextRevision: 2}) // proposed during the restore
		v := s.View(nil, 1)
		require.Equal(t, []int64{51 + bump, compacted, compacted}, []int64{v.WindowEnd, v.CompactRevision, v.historyFloor})
		require.Nil(t, v.Auth.Standby())
		require.Nil(t, v.Origin(), "there is no migration to roll back")
	}
}
