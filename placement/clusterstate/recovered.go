package clusterstate

import (
	"errors"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Recovered completes p, a state that was edited outside of Raft to recover from a loss of quorum.
// It fills the placement group's vacant votes and deletes the given tenants. If lossy is set, the
// continuous backup starts a new timeline. Recovered fails if p violates an invariant.
func Recovered(p *kvdpb.PlacementState, drop []*kvdpb.Tenant, lossy bool) (*kvdpb.PlacementState, error) {
	s, err := StateFromProto(p)
	if err != nil {
		return nil, err
	}
	if len(drop) > 0 {
		if res := s.changeTenants(&kvdpb.ChangeTenants{Drop: drop}); res.Rejection != kvdpb.PlacementResult_NONE {
			return nil, errors.New(res.Reason)
		}
	}
	if lossy {
		s.forgetBackup()
	}
	s.Elastic.NextReplica = s.replicaID()
	s.assignVotes()
	s.Changed()
	return s.Proto(), s.Check()
}

// TimesOf returns the revision timestamps of a state.
func TimesOf(p *kvdpb.PlacementState) Times { return Times{p.GetTimes()} }
