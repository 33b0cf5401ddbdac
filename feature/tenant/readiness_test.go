package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantIsWeakIfHostIsLostDuringMove(t *testing.T) {
	c := tenantCopies{
		hosts:  &clusterstate.View{Members: []*kvdpb.Member{{Id: 1}, {Id: 3}, {Id: 4}}, Departing: []*kvdpb.Member{{Id: 2}}},
		tenant: &kvdpb.Tenant{Seats: []*kvdpb.Seat{{Host: 1, State: kvdpb.Seat_LEAVING}, {Host: 2}, {Host: 3}, {Host: 4}}},
		wanted: 3,
	}
	require.False(t, c.weak())
	c.hosts.Departing[0].Unlisted = true
	require.True(t, c.weak(), "only hosts 3 and 4 will keep the data")
}

// A host that runs no member of a tenant sees only the tenant's record.
func TestRecordShowsTenantAsWeakUntilRemovedHostsDataIsRebuilt(t *testing.T) {
	record := &kvdpb.Tenant{ClusterId: 100, Founders: 3, Seats: []*kvdpb.Seat{{Host: 1, Replica: 1}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3}}}
	bootstrap, err := clusterstate.TenantBootstrap(record, nil)
	require.NoError(t, err)
	own := clusterstate.NewState()
	require.Zero(t, own.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
	c := tenantCopies{tenant: record, wanted: 3, hosts: &clusterstate.View{
		Members: []*kvdpb.Member{{Id: 1}, {Id: 2}, {Id: 4}, {Id: 5}}, Departing: []*kvdpb.Member{{Id: 3, Unlisted: true}},
	}}
	next := func() memberStep {
		step, _ := nextStep(record, c.hosts, own.View(nil, 1), func(uint64) bool { return true }, 0)
		return step
	}

	// The successor has joined and the old member is gone, but the shard has two replicas.
	record.Seats[2].State, record.Seats = kvdpb.Seat_LEAVING, append(record.Seats, &kvdpb.Seat{Host: 4, Replica: 4})
	own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 104, PeerUrls: []string{clusterstate.TenantMemberURL(record, 104)}}})
	own.UpdateMember(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: 104, Name: "m"}})
	own.RemoveMember(&kvdpb.RemoveMember{Id: 103})
	d := own.Shards[clusterstate.FirstShard]
	d.Replicas[2] = &kvdpb.Replica{Member: 104, Replica: 4, Joining: true, NonVoting: true}
	require.Zero(t, own.ForgetMember(&kvdpb.ForgetMember{Id: 103}).Rejection)
	require.Equal(t, stepNone, next())
	require.True(t, c.weak())
	require.True(t, c.needs(2))
	require.False(t, c.needs(5))

	d.Replicas[2] = &kvdpb.Replica{Member: 104, Replica: 4}
	require.Equal(t, stepGone, next())
	record.Seats[2].State = kvdpb.Seat_GONE
	require.False(t, c.weak())
}
