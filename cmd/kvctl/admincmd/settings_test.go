package admincmd

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSettingsTellAnAutoDefaultFromTheSameValueSetExplicitly(t *testing.T) {
	settings := []*kvdpb.Setting{
		{Name: "replicas", Value: "5", Default: "5", Description: "count"},
		{Name: "merge-small", Value: "off", Default: "off", Set: true, Description: "merges"},
		{Name: "repair", Value: "on", Default: "on", Description: "repairs"},
	}
	var table, json strings.Builder
	require.NoError(t, showSettings(&table, "simple", settings))
	require.Equal(t, `NAME         VALUE  DEFAULT  WHAT IT IS
replicas     auto   auto     count (now 5)
merge-small  off    auto     merges
repair       on     on       repairs
`, table.String())
	require.NoError(t, showSettings(&json, "json", settings[:2]))
	require.JSONEq(t, `[{"name": "replicas", "value": "5", "default": "5", "set": false, "description": "count", "auto": true},
		{"name": "merge-small", "value": "off", "default": "off", "set": true, "description": "merges"}]`, json.String())
}

func TestSettingAnAutoDefaultResetsTheSetting(t *testing.T) {
	require.True(t, setRequest("merge-small", "auto").Reset_)
	require.False(t, setRequest("merge-small", "off").Reset_)
	require.False(t, setRequest("repair", "auto").Reset_)
}

func TestReplicaCountThatDoesNotFitGetsAWarning(t *testing.T) {
	s := &kvdpb.StatusResponse{Capacity: &kvdpb.StoreCapacity{ReplicaLimit: 4}}
	require.Contains(t, replicasWarning(s, "5"), "5 replicas do not fit: the members have the space for 4")
	require.Empty(t, replicasWarning(s, "3"))
	require.Empty(t, replicasWarning(nil, "5"))
}

func TestReplicaCountThatToleratesFewFailuresGetsAWarning(t *testing.T) {
	require.Contains(t, replicasWarning(nil, "2"), "unavailable while any of its members is down")
	require.Contains(t, replicasWarning(nil, "4"), "no more failures than 3")
}
