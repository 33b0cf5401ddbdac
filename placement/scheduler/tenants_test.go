package scheduler

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const tenantMove = "move tenant a from m3 to m4"

// newHosts returns a cluster with a tenant of 500 bytes on m1, m2 and m3. m3 is gone.
func newHosts(t *testing.T, members int, free int64) *cluster {
	c := newCluster(t, members)
	c.state.Level = version.Level9
	c.apply(&kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10})
	c.apply(&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100})
	c.putTenants(&kvdpb.Tenant{Number: 1, Version: 1, ClusterId: 100, Name: "a", Founders: 3,
		Seats: []*kvdpb.Seat{{Host: 1, Replica: 1}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3}}})
	space := c.disks(free)
	space.Tenants = map[uint32]int64{1: 500}
	c.snap.Space, c.snap.Down[3] = func(bool) *replication.Space { return space }, time.Hour
	return c
}

func (c *cluster) apply(command any) {
	cmd := clusterstate.Command(command)
	cmd.Epoch = c.state.Own.Epoch
	res := c.state.Apply(cmd)
	require.Zero(c.t, res.Rejection, res.Reason)
}

func (c *cluster) putTenants(records ...*kvdpb.Tenant) { c.apply(&kvdpb.ChangeTenants{Put: records}) }

func (c *cluster) moveTenant() *Operation {
	records, ops := MoveTenants(c.snapshot())
	require.Len(c.t, ops, 1)
	c.putTenants(records...)
	c.ReportTenants(ops, nil, c.now)
	return ops[0]
}

// setTenantMember changes the state of the tenant's member on a host, and lets the scheduler see
// it.
func (c *cluster) setTenantMember(host uint64, state kvdpb.Seat_State) {
	next := clusterstate.NextVersion(c.snapshot().View.Tenant(1))
	_, tenantMember := clusterstate.TenantMemberOn(next, host)
	tenantMember.State, tenantMember.Replica = state, host
	c.putTenants(next)
	c.decide()
}

func TestTenantMoveIsOneOperation(t *testing.T) {
	c := newHosts(t, 4, 1<<40)
	require.Contains(t, c.list(), "change the members of tenant a | it is about to start")
	op := c.moveTenant()
	require.Equal(t, []any{tenantMove, "the host has been down for too long", int64(500)}, []any{op.What, op.Reason, op.Bytes})
	require.Equal(t, tenantMove+" | ", c.list()[0])
	require.NotContains(t, c.list()[1:], tenantMove+" | ")

	c.setTenantMember(4, kvdpb.Seat_SEATED)
	require.False(t, op.Ended, "the old member has yet to leave")
	c.setTenantMember(3, kvdpb.Seat_GONE)
	require.Contains(t, c.TakeEnded(), op)
	require.NoError(t, op.Err)
}

func TestTenantMoveOutlivesItsLeaderAndFailsWithItsReceiver(t *testing.T) {
	c := newHosts(t, 4, 1<<40)
	op, leader := c.moveTenant(), c.Scheduler
	c.Scheduler = New()
	require.Contains(t, c.list(), tenantMove+" | ")

	c.Scheduler, c.snap.Down[4] = leader, 0
	require.Contains(t, c.list(), tenantMove+" | m4 is down")
	c.setTenantMember(4, kvdpb.Seat_LEAVING)
	require.ErrorIs(t, op.Err, errCanceled)
}

func TestListSaysWhyATenantCannotMove(t *testing.T) {
	const waits = "change the members of tenant a | "
	require.Contains(t, newHosts(t, 4, 400).list(), waits+"no suitable host has the disk space")
	c := newHosts(t, 3, 1<<40)
	require.Contains(t, c.list(), waits+"every live host already has a member of the tenant")
	c.snap.Down[2] = 0
	require.Contains(t, c.list(), waits+"the tenant has lost quorum")
	c.state.Elastic.Settings.Repair = new(false)
	require.Contains(t, c.list(), "replace the replicas on m3 | the setting repair is off")
}
