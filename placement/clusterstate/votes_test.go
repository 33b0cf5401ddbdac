package clusterstate

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// zonedState returns a cluster at compatibility level 4 with one member per character of zones,
// where "-" means no zone. The first five members vote. The members publish their zones one at a
// time.
func zonedState(t *testing.T, zones string) *State {
	s := servingState(t, len(zones))
	s.Level = version.Level4
	for id, m := range s.Members {
		m.Votes = id <= MaxVoters
	}
	for i, zone := range zones {
		publish(t, s, uint64(i)+1, zone)
	}
	return s
}

func publish(t *testing.T, s *State, id uint64, zone rune) {
	want(t, none, do(s, &kvdpb.UpdateMember{Member: &kvdpb.Member{Id: id, Name: fmt.Sprint("m", id), Zone: strings.Trim(string(zone), "-")}}))
}

// join adds a member and publishes its zone. If zone is 0, the member is not started.
func join(t *testing.T, s *State, id uint64, zone rune) {
	want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: id, PeerUrls: []string{fmt.Sprint("http://new", id)}}}))
	if zone != 0 {
		publish(t, s, id, zone)
	}
}

// voters returns the zones of the voting members, in order of member ID.
func voters(s *State) (zones string) {
	for _, m := range s.View(nil, 1).Members {
		if m.Votes {
			zones += cmp.Or(m.Zone, "-")
		}
	}
	return zones
}

func TestInitialVotersAreSpreadOverZones(t *testing.T) {
	for zones, voting := range map[string]string{
		"-------":     "-----",
		"abcabc":      "abcab",
		"aaabcbcbc":   "aaabcbc",
		"aaabbbccc":   "aaabbbc",
		"aaaaabbbccc": "aaaaabbbccc",
		"aaabbbb":     "aaabb", // with two zones, no set of voters can tolerate the loss of an arbitrary zone
		"aaabc--":     "aaabc",
	} {
		require.Equal(t, voting, voters(zonedState(t, zones)), zones)
	}
}

func TestVotersStaySpreadOverZonesAsMembersChange(t *testing.T) {
	s := zonedState(t, "abc")
	join(t, s, 4, 'a')
	require.Equal(t, "abc", voters(s), "with two of four votes, zone a could not be lost")
	join(t, s, 5, 'a')
	join(t, s, 6, 0)
	require.Equal(t, "abc", voters(s), "nobody knows where the last one is")
	publish(t, s, 6, 'b')
	require.Equal(t, "abcab", voters(s))
	join(t, s, 7, 'c')
	want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: 3}))
	require.Equal(t, "ababc", voters(s), "the vote stays in its zone")

	s = zonedState(t, "a")
	join(t, s, 2, 'a')
	join(t, s, 3, 'a')
	require.Equal(t, "aaa", voters(s), "one zone is as good as none")

	s = zonedState(t, "abc")
	join(t, s, 4, 'a')
	for id := range uint64(4) {
		publish(t, s, id+1, '-')
	}
	require.Equal(t, "----", voters(s), "no vote is held back once there are no zones")
}

func TestMemberZoneIsIgnoredBelowCompatibilityLevel4(t *testing.T) {
	s := servingState(t, 3)
	s.Level = version.Level3
	publish(t, s, 1, 'a')
	require.Empty(t, s.View(nil, 1).Zone(1))
	s.Level = version.Level4
	publish(t, s, 1, 'a')
	again, err := StateFromProto(s.Proto())
	require.NoError(t, err)
	require.Equal(t, "a", again.View(nil, 1).Zone(1))
}
