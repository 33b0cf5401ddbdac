package metrics

import (
	"slices"
	"strings"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
)

// ofTenants are the name prefixes of per-cluster metrics. All other metrics describe resources that
// the clusters of a host share, and would reveal other tenants' activity.
var ofTenants = []string{
	"etcd_cluster_version", "etcd_server_version", "etcd_server_id", "etcd_server_leader_changes_", "etcd_debugging_auth_",
	"etcd_debugging_lease_", "etcd_debugging_server_lease_", "etcd_debugging_mvcc_compact_revision", "etcd_debugging_mvcc_events_",
	"etcd_debugging_mvcc_pending_events_", "etcd_debugging_mvcc_slow_watcher_", "etcd_debugging_mvcc_watch",
	"kvd_shard", "kvd_replicas", "kvd_cluster_level", "kvd_server_version", "kvd_history_", "kvd_sequencer_", "kvd_damaged_",
	"kvd_integrity_", "kvd_backup_", "kvd_watch_", "kvd_router_", "kvd_limit_",
}

// NewOfTenant is like New, for a tenant. The collector does not read host-wide sources.
func NewOfTenant(s Sources) *Collector {
	s.Raft = func() multiraft.Stats { return multiraft.Stats{} }
	s.Stores = func() mvcc.EngineStats { return mvcc.EngineStats{} }
	s.Peers = func() []peer.Status { return nil }
	s.Ballast, s.Descriptors, s.Certificates = nil, nil, nil
	return &Collector{sources: s, tenant: true}
}

func (c *Collector) exports(name string) bool {
	return !c.tenant || slices.ContainsFunc(ofTenants, func(begin string) bool { return strings.HasPrefix(name, begin) })
}
