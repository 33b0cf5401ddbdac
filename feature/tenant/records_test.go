package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// If the response to a tenant change is lost, the change is retried only if the tenant records
// prove that it was not applied.
func TestOutcomeOfTenantChangeIsInferredAfterLostResponse(t *testing.T) {
	created := &kvdpb.Tenant{
		Number: 1, Version: 1, ClusterId: 100, Name: "a", Founders: 1, Level: uint32(version.Level4),
		Seats: []*kvdpb.Seat{{Host: 101, Replica: 1}},
	}
	renamed := func(from *kvdpb.Tenant, name string) *kvdpb.Tenant {
		next := clusterstate.NextVersion(from)
		next.Name = name
		return next
	}
	bootstrap, err := clusterstate.TenantBootstrap(created, nil)
	require.NoError(t, err)
	s := clusterstate.NewState()
	apply := func(c any) {
		t.Helper()
		cmd := clusterstate.Command(c)
		cmd.Epoch = s.Own.Epoch
		res := s.Apply(cmd)
		require.Zero(t, res.GetRejection(), res.GetReason())
	}
	apply(bootstrap.Init)
	apply(&kvdpb.Claim{Member: 101, Replica: 1, Incarnation: 1})
	apply(&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100})
	fate := func(c *kvdpb.ChangeTenants) placement.Fate { return fateOf(s.View(nil, 1), c) }

	require.Equal(t, placement.NotAppended, fate(put(created)))
	apply(put(created))
	require.Equal(t, placement.Applied, fate(put(created)))

	b := renamed(created, "b")
	require.Equal(t, placement.NotAppended, fate(put(b)))
	apply(put(b))
	require.Equal(t, placement.NotAppended, fate(put(renamed(created, "c"))), "another change took that version")
	require.Equal(t, placement.Unknown, fate(put(created)), "overwritten since")

	deleted := clusterstate.NextVersion(b)
	deleted.State = kvdpb.Tenant_DELETED
	apply(put(deleted))
	require.Equal(t, placement.NotAppended, fate(drop(deleted)))
	apply(drop(deleted))
	require.Equal(t, placement.Applied, fate(drop(deleted)))
	require.Equal(t, placement.Unknown, fate(put(deleted)), "purged since")
}
