package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestProblemsAreRecordedByAMemberThatNoticesTheLossOfTheLeader(t *testing.T) {
	for name, c := range map[string]struct {
		leader, down, nonVoter, want uint64
		hung                         []uint64
	}{
		"a leader":            {leader: 2, want: 2},
		"no leader":           {want: 1},
		"two hung disks":      {hung: []uint64{1, 2}, want: 3},
		"hung and down":       {hung: []uint64{1}, down: 2, want: 3},
		"all disks hang":      {hung: []uint64{1, 2, 3}, want: 1},
		"a non-voter":         {nonVoter: 1, down: 2, want: 3},
		"a non-voter is last": {nonVoter: 1, hung: []uint64{2, 3}, want: 2},
	} {
		s := well()
		s.LeaderMemberId = c.leader
		var members []*kvdpb.Member
		for _, m := range s.Members {
			m.Up = m.MemberId != c.down
			members = append(members, &kvdpb.Member{Id: m.MemberId, Votes: m.MemberId != c.nonVoter})
		}
		for _, id := range c.hung {
			s.Problems = append(s.Problems, &kvdpb.Problem{Kind: kvdpb.Problem_DISK_SLOW, MemberId: id})
		}
		require.Equal(t, c.want, recorder(s, members), name)
	}
}
