package clusterstate

import (
	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/internal/store/replication"
)

// Capacity combines a measurement of disk space with the view's replicas and tenants.
func (v *View) Capacity(space *replication.Space) *capacity.Cluster {
	return capacity.New(capacity.Layout{Members: v.Members, Shards: v.Map.Live(), Tenants: v.tenants, Replicas: v.WantedReplicas()}, space)
}
