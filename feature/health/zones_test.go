package health

import (
	"cmp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStatusReportsImpactOfLosingEachZone(t *testing.T) {
	for _, c := range []struct {
		name, zones string
		// voters and replicas list member IDs. down is the member that is not running.
		voters, replicas string
		down             uint64
		settings         *kvdpb.ClusterSettings
		// costs has one character per zone for what its loss stops: "-" nothing, "s" the shard, "c"
		// the cluster.
		costs, advice, command string
	}{
		{name: "spread", zones: "abc", voters: "123", replicas: "123", costs: "---"},
		{name: "member down", zones: "abc", voters: "123", replicas: "123", down: 3, costs: "cc-", advice: "take no zone out of service"},
		{name: "two zones", zones: "aab", voters: "123", replicas: "123", costs: "c-", advice: "add members in another zone"},
		{name: "member without a zone", zones: "aa-", voters: "123", replicas: "123", costs: "c", advice: "--zone"},
		{name: "not spread yet", zones: "aabc", voters: "134", replicas: "123", costs: "s--", advice: "automatically",
			command: "kvctl shard rebalance"},
		{name: "no repair", zones: "aabc", voters: "134", replicas: "123", settings: &kvdpb.ClusterSettings{Repair: proto.Bool(false)},
			costs: "s--", advice: "once the repair setting is on", command: "kvctl cluster settings reset repair"},
		{name: "one replica", zones: "abc", voters: "123", replicas: "2", settings: &kvdpb.ClusterSettings{Replicas: proto.Uint32(1)},
			costs: "-s-", advice: "three replicas", command: "kvctl cluster settings set replicas 3"},
		{name: "four replicas", zones: "aabbc", voters: "12345", replicas: "1235", settings: &kvdpb.ClusterSettings{Replicas: proto.Uint32(4)},
			costs: "s--", advice: "odd number", command: "kvctl cluster settings set replicas 5"},
		{name: "five replicas", zones: "aaabc", voters: "145", replicas: "12345", settings: &kvdpb.ClusterSettings{Replicas: proto.Uint32(5)},
			costs: "s--", advice: "add members to those zones"},
		{name: "votes", zones: "aaabc", voters: "12345", replicas: "145", costs: "c--", advice: "they become voters"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &safety.Picture{View: &clusterstate.View{Settings: cmp.Or(c.settings, &kvdpb.ClusterSettings{})}}
			for i, zone := range strings.Split(c.zones, "") {
				p.View.Members = append(p.View.Members, &kvdpb.Member{Id: uint64(i) + 1, Name: "m", Zone: strings.Trim(zone, "-")})
			}
			for i, members := range []string{c.voters, c.replicas} {
				g := safety.Group{ID: placement.Shard + uint64(i)}
				for _, digit := range members {
					v := safety.Voter{Member: uint64(digit - '0'), State: safety.Current}
					if v.Member == c.down {
						v.State = safety.Absent
					}
					g.Voters = append(g.Voters, v)
				}
				p.Groups = append(p.Groups, g)
			}
			got, why := zones(p)
			advice, command := why.advice(p.View, "", spaceLimits{})
			costs := ""
			for _, z := range got.Each {
				switch {
				case z.StopsCluster:
					costs += "c"
				case z.StopsShards == 1:
					costs += "s"
				default:
					costs += "-"
				}
			}
			require.Equal(t, c.costs, costs)
			require.Contains(t, advice, c.advice)
			require.Equal(t, c.advice == "", advice == "")
			require.Equal(t, c.command, command)
		})
	}
	got, _ := zones(&safety.Picture{View: &clusterstate.View{Members: []*kvdpb.Member{{Id: 1}}}})
	require.Nil(t, got)
}
