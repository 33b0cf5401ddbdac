package recovery

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestOrderCommitsExactlyWhenAllHavePrepared(t *testing.T) {
	o := &kvdpb.RecoveryOrder{Id: 7, Pauses: map[uint64]uint64{1: 5, 2: 5, 3: 5}}
	prepared, paused := &kvdpb.RecoveryProgress{Pause: 5, Prepared: 7}, &kvdpb.RecoveryProgress{Pause: 5}
	for name, c := range map[string]struct {
		second, third *kvdpb.RecoveryProgress
		lost          []uint64
		want          outcome
	}{
		"all have prepared":                  {second: prepared, third: prepared, want: committed},
		"one is still building":              {second: prepared, third: paused, want: unknown},
		"one is down":                        {second: prepared, want: unknown},
		"one has resumed":                    {second: &kvdpb.RecoveryProgress{}, want: aborted},
		"one is in a later pause":            {second: prepared, third: &kvdpb.RecoveryProgress{Pause: 6}, want: aborted},
		"one has prepared another order":     {second: prepared, third: &kvdpb.RecoveryProgress{Pause: 5, Prepared: 8}, want: aborted},
		"one has committed, and one is lost": {second: &kvdpb.RecoveryProgress{Committed: 7}, lost: []uint64{3}, want: committed},
		"one is lost":                        {second: prepared, lost: []uint64{3}, want: aborted},
		"one is lost, and one may know more": {lost: []uint64{3}, want: unknown},
	} {
		require.Equal(t, c.want, decide(o, map[uint64]*kvdpb.RecoveryProgress{1: prepared, 2: c.second, 3: c.third}, c.lost), name)
	}
}
