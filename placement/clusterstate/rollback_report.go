package clusterstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// recordRollback stores the report of `kvctl migrate back`. It does not affect requests.
func (s *State) recordRollback(r *kvdpb.RollbackReport) *kvdpb.PlacementResult {
	if s.Level < version.Level11 {
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and a rollback's report needs level %d", s.Level, version.Level11)
	}
	if r.Etcd == "" {
		r = nil
	}
	s.rollback, s.dirty.meta = r, true
	return s.standbyResult()
}

// Rollback returns the latest report on a rollback's etcd, or nil. The caller must not modify it.
func (v *View) Rollback() *kvdpb.RollbackReport { return v.rollback }
