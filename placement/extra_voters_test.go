package placement

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestExtraVotersRestoreFaultTolerance(t *testing.T) {
	// Each letter of roles describes a member: v is a voter, e an extra voter, n a non-voter and l
	// a learner. An upper-case letter means that the member has been down for too long. P is such a
	// member that the cluster state has chosen as a voter, but that Raft has not promoted.
	for _, tc := range []struct {
		name, roles, zones string
		want               []uint64
	}{
		{name: "all voters run", roles: "vvvvvnn"},
		{name: "a non-voter is down", roles: "vvvvvNn"},
		{name: "one voter is down", roles: "Vvvvvnnnn", want: []uint64{6, 7}},
		{name: "an interrupted repair continues", roles: "Vvvvvennn", want: []uint64{7}},
		{name: "the repair is complete", roles: "Vvvvveenn"},
		{name: "a second voter is down", roles: "VVvvveenn", want: []uint64{8, 9}},
		{name: "an extra voter is down", roles: "VvvvvEenn", want: []uint64{8, 9}},
		{name: "too few members for a full repair", roles: "VVvvvnnn", want: []uint64{6, 7}},
		{name: "a sixth voter would not help", roles: "Vvvvvn"},
		{name: "learners and dead members are skipped", roles: "VvvvvlNnn", want: []uint64{8, 9}},
		{name: "the voters have returned", roles: "vvvvveenn"},
		{name: "the chosen successor is down", roles: "vvvvPnn", want: []uint64{6}},
		{name: "the group has its largest size", roles: "VVVVveeeeeenn"},
		{name: "zones stay balanced", roles: "Vvvvvnnnn", zones: "aabbcaabc", want: []uint64{9, 6}},
		{name: "no zone gets a majority", roles: "Vvvvvnn", zones: "aabbcaa"},
		{name: "a zone is down", roles: "vvvvVnnnn", zones: "aabbcaabb", want: []uint64{6, 8}},
		{name: "a removal has left one zone with half of the votes", roles: "vvvvven", zones: "aabbcac", want: []uint64{7}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var members []*kvdpb.Member
			inRaft := map[uint64]uint64{}
			for i, role := range tc.roles {
				id := uint64(i) + 1
				m := &kvdpb.Member{Id: id, Replica: id, Name: "m", Votes: strings.ContainsRune("vVP", role), Learner: role == 'l'}
				if tc.zones != "" {
					m.Zone = tc.zones[i : i+1]
				}
				members = append(members, m)
				if strings.ContainsRune("vVeE", role) {
					inRaft[id] = id
				}
			}
			gone := func(id uint64) bool { return tc.roles[id-1] < 'a' }
			var got []uint64
			for _, m := range chooseExtraVoters(members, inRaft, gone, func(id uint64) bool { return !gone(id) }) {
				got = append(got, m.Id)
			}
			require.Equal(t, tc.want, got)
		})
	}
}
