package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStandbyRecognizesOnlyItsOwnFences(t *testing.T) {
	const clusterID, first, second = 1 << 60, 2 << 60, 3 << 60
	own, early := alarmid.Forward.Claim(first, 1), alarmid.Forward.Claim(clusterID, 1)
	attempted, idle := &kvdpb.StandbyFences{Claims: []uint64{own}}, &kvdpb.StandbyFences{Complete: true}
	for name, c := range map[string]struct {
		incarnation uint64
		record      *kvdpb.StandbyFences
		switched    bool
		claims      []uint64
		// unsealed and sealed say whether the cluster may lift the fence in that state.
		unsealed, sealed bool
	}{
		"own attempt":                {first, attempted, false, []uint64{own}, true, true},
		"same cluster ID":            {second, idle, false, []uint64{own}, false, false},
		"attempt of a disk copy":     {first, attempted, false, []uint64{own + 1}, false, false},
		"forced":                     {second, attempted, false, []uint64{own}, true, false},
		"switched":                   {first, attempted, true, []uint64{own}, true, true},
		"switched and forced":        {second, attempted, true, []uint64{own}, true, false},
		"older release":              {first, nil, false, nil, true, false},
		"older release, switched":    {first, nil, true, nil, true, true},
		"own attempt, partly lifted": {first, attempted, false, nil, true, true},
		"older release of another":   {first, idle, false, nil, false, false},
		"below level 7":              {0, nil, false, []uint64{early}, true, false},
		"level has risen":            {first, nil, false, []uint64{early}, true, false},
		"switched, level has risen":  {first, nil, true, []uint64{early}, true, true},
	} {
		status := &kvdpb.StandbyStatus{Incarnation: c.incarnation, Standby: &kvdpb.Standby{Fences: c.record}}
		if c.switched {
			status.Standby, status.Origin = nil, &kvdpb.StandbyOrigin{Fences: c.record}
		}
		owner := Identity{status, clusterID}.Owner()
		require.Equal(t, c.unsealed, owner.Check(fence.State{Raised: true, Claims: c.claims}) == nil, name)
		require.Equal(t, c.sealed, owner.Check(fence.State{Raised: true, Sealed: true, Claims: c.claims}) == nil, name)
	}
}
