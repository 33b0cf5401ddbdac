package clusterstate

import (
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Capacity combines a measurement of disk space with the view's replicas and tenants.
func (v *View) Capacity(space *replication.Space) *replication.Capacity {
	return replication.NewCapacity(replication.Layout{
		Members: v.Members, Shards: v.Map.Live(), Tenants: v.tenants, Replicas: v.WantedReplicas(),
		NoSpace:      slices.ContainsFunc(v.Alarms, func(a *kvdpb.Alarm) bool { return a.Type == kvdpb.Alarm_NO_SPACE }),
		RemovalWaits: slices.ContainsFunc(v.Departing, (*kvdpb.Member).GetAwaitsSpace),
	}, space)
}

// TenantsNeedSpace reports whether the placement of tenants depends on their sizes. It does not in
// a small cluster in which every member already runs every tenant.
func (v *View) TenantsNeedSpace() bool {
	return len(v.Members) > DefaultReplicas || len(v.Departing) > 0 ||
		slices.ContainsFunc(v.Members, func(m *kvdpb.Member) bool { return v.TenantMembersOn(m.Id) < len(v.tenants) })
}
