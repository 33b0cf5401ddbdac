package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// At compatibility level 0, replicas must reject exactly the settings that kvd's first release
// rejects. The limits are repeated here, so that this test fails if the level 0 limits are changed
// along with a setting's current limits.
func TestCompatibilityLevel0RejectsSameSettingValuesAsFirstRelease(t *testing.T) {
	for name, bounds := range map[string][2]uint64{
		"replicas": {1, 7}, "repair_after_seconds": {5, 7 * 24 * 3600}, "spread_owners_cpu": {10, 100}, "merge_after_seconds": {5, 7 * 24 * 3600},
		"max_changes": {1, 64}, "max_splits_per_minute": {1, 600}, "max_merges_per_minute": {1, 600}, "max_transfers_per_minute": {1, 600},
		"split_bytes": {1 << 20, 1 << 50}, "split_writes": {100, 1 << 30}, "merge_bytes": {1 << 20, 64 << 20},
	} {
		for _, c := range []struct {
			value   uint64
			refused bool
		}{{bounds[0] - 1, true}, {bounds[0], false}, {bounds[1], false}, {bounds[1] + 1, true}} {
			settings := &kvdpb.ClusterSettings{}
			field := settings.ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(name))
			require.NotNil(t, field, name)
			value := protoreflect.ValueOfUint64(c.value)
			if field.Kind() == protoreflect.Uint32Kind {
				value = protoreflect.ValueOfUint32(uint32(c.value))
			}
			settings.ProtoReflect().Set(field, value)
			for level, refused := range map[version.Level]bool{version.Level0: c.refused, version.Level1: false} {
				s := NewState()
				s.Level = level
				res := s.setSettings(&kvdpb.SetClusterSettings{Settings: settings})
				require.Equal(t, refused, res.Rejection != kvdpb.PlacementResult_NONE, "%s = %d at level %d", name, c.value, level)
			}
		}
	}
	require.NotZero(t, NewState().setSettings(&kvdpb.SetClusterSettings{}).Rejection, "no settings")
}

// The check before a proposal validates only the settings that change. An unchanged value may have
// been set by a build with other limits.
func TestCheckProposalValidatesOnlyChangedSettings(t *testing.T) {
	settings := func(replicas uint32, repair bool) *kvdpb.PlacementCommand {
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{SetClusterSettings: &kvdpb.SetClusterSettings{
			Settings: &kvdpb.ClusterSettings{Replicas: &replicas, Repair: &repair}}}}
	}
	v := &View{Settings: &kvdpb.ClusterSettings{Replicas: proto.Uint32(maxReplicasSetting + 2)}}
	require.ErrorContains(t, CheckProposal(v, settings(maxReplicasSetting+1, true)), "is not between")
	require.NoError(t, CheckProposal(v, settings(maxReplicasSetting+2, false)), "only repair is changed")
	require.NoError(t, CheckProposal(v, settings(maxReplicasSetting, true)))
	require.Error(t, CheckProposal(v, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{}}))
	require.NoError(t, CheckProposal(v, Command(&kvdpb.CompactHistory{Revision: 1})))
}

// A member that runs kvd's first release does not know the setting raise-level, but preserves it as
// an unknown protobuf field.
func TestOlderReleasePreservesSettingThatItDoesNotKnow(t *testing.T) {
	next, _, err := ChangeSetting(&kvdpb.ClusterSettings{}, "raise-level", "off", false)
	require.NoError(t, err)
	b, err := proto.Marshal(next)
	require.NoError(t, err)
	// Any message type without that field can stand in for the first release's settings.
	old := &kvdpb.RebalanceRequest{}
	require.NoError(t, proto.Unmarshal(b, old))
	again, err := proto.Marshal(proto.CloneOf(old))
	require.NoError(t, err)
	back := &kvdpb.ClusterSettings{}
	require.NoError(t, proto.Unmarshal(again, back))
	require.False(t, RaisesLevel(back))
}

func TestProposedSettingIsValidated(t *testing.T) {
	next, _, err := ChangeSetting(&kvdpb.ClusterSettings{}, "backup-target", "file:///mnt/backups", false)
	require.NoError(t, err)
	change := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{SetClusterSettings: &kvdpb.SetClusterSettings{Settings: next}}}
	v := &View{Settings: &kvdpb.ClusterSettings{}}
	require.NoError(t, CheckProposal(v, change))
	next.BackupTarget = new(string)
	*next.BackupTarget = "ftp://x"
	require.ErrorContains(t, CheckProposal(v, change), "it has to be")
}
