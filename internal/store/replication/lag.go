package replication

import "errors"

// Lag is the error of a member that is known to lack data. etcd's Status reports it, so that tools
// that compare revisions or Raft indexes wait for the member.
type Lag struct {
	Reason string
	// Revision is the revision up to which the member's data is complete. It is 0 if a whole
	// replica is missing.
	Revision int64
}

func (l *Lag) Error() string { return l.Reason }

// ErrNoQuorum means that a member has caught up as far as it can tell, but that some of its Raft
// groups seem to have no quorum. It must check those groups again when they return.
var ErrNoQuorum = errors.New("some of the member's shards or tenants have no quorum")
