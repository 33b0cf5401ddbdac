package health

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// groupOf returns a Raft group with one voter for each letter in voters: c is current, b is behind,
// a is absent, and m is current but being added or removed.
func groupOf(tenant, voters string) safety.Group {
	g := safety.Group{Tenant: tenant}
	standings := map[rune]safety.State{'c': safety.Current, 'm': safety.Current, 'b': safety.Behind}
	for i, letter := range voters {
		g.Voters = append(g.Voters, safety.Voter{Member: uint64(i) + 1, State: standings[letter], Moving: letter == 'm'})
	}
	return g
}

func TestStatusReportsHowManyMembersCanFail(t *testing.T) {
	for _, c := range []struct {
		name              string
		members, replicas uint32
		// groups has one word per Raft group, in groupOf's notation. The first is the placement
		// group.
		groups, tenant           string
		failures, tenantFailures uint32
		advice                   string
	}{
		{"one member", 1, 3, "c c", "", 0, 0, ""},
		{"three members", 3, 3, "ccc ccc", "ccc", 1, 1, ""},
		{"four members", 4, 3, "cccc ccc", "", 1, 0, ""},
		{"five members", 5, 5, "ccccc ccccc", "ccccc", 2, 2, ""},
		{"one is down", 5, 5, "acccc acccc", "acccc", 1, 1, ""},
		{"and one replica lags", 5, 5, "acccc acccc abccc", "", 0, 0, ""},
		{"no quorum", 5, 5, "aaacc aaacc", "", 0, 0, ""},
		{"the fifth replica may not vote yet", 5, 5, "ccccc ccccm", "", 1, 0, ""},
		{"unknown shards", 5, 5, "ccccc", "", 0, 0, ""},
		{"three replicas", 5, 3, "ccccc ccc", "ccc", 1, 1, "kvctl cluster settings set replicas 5"},
		{"three replicas without quorum", 5, 3, "aaccc aac", "", 0, 0, ""},
		{"one replica", 3, 1, "ccc c", "", 0, 0, "kvctl cluster settings set replicas 3"},
		{"growing", 5, 5, "ccccc ccccc ccc", "", 1, 0, "being added"},
		{"votes withheld", 5, 3, "ccc ccc", "", 1, 0, "smaller zones"},
		{"older tenant", 5, 5, "ccccc ccccc", "ccc", 2, 1, "restore the tenant"},
		{"seven members", 7, 7, "ccccc ccccccc", "", 2, 0, "add capacity"},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := &clusterstate.View{Map: clusterstate.NewMap(1, nil), Settings: &kvdpb.ClusterSettings{Replicas: &c.replicas}}
			p := &safety.Picture{View: v}
			for voters := range strings.FieldsSeq(c.groups) {
				p.Groups = append(p.Groups, groupOf("", voters))
			}
			if c.tenant != "" {
				p.Groups = append(p.Groups, groupOf("a", c.tenant), groupOf("a (deleted)", "ccc"))
			}
			for i := range int(c.members) {
				v.Members = append(v.Members, &kvdpb.Member{Id: uint64(i) + 1, Name: "m", Votes: i < len(p.Groups[0].Voters)})
			}
			got, voters := tolerance(p)
			advice, command := voters.advice("", spaceLimits{})
			require.Equal(t, c.failures, got.Failures)
			require.Equal(t, c.tenantFailures, got.GetTenantFailures())
			require.Equal(t, c.tenant == "", got.TenantFailures == nil)
			require.Contains(t, advice+command, c.advice)
			require.Equal(t, c.advice == "", advice == "")
			_, command = voters.advice("a", spaceLimits{})
			require.Empty(t, command, "a tenant cannot change its replica count")
		})
	}
}

func TestThreeMembersWithABrokenLinkSurviveNoFailure(t *testing.T) {
	for _, link := range [][2]uint64{{1, 2}, {1, 3}, {2, 3}} {
		reports := map[uint64]*kvdpb.FitnessResponse{link[0]: {Relayed: []*kvdpb.RelayedLink{{MemberId: link[1], Via: 6 - link[0] - link[1]}}}}
		for _, g := range lookAtThree(t, reports, nil).Groups {
			require.Zero(t, spareVoters(g), "link %v, group %d", link, g.ID)
		}
	}
	for _, g := range lookAtThree(t, nil, nil).Groups {
		require.EqualValues(t, 1, spareVoters(g))
	}
}
