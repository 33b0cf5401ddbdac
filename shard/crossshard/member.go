package crossshard

import (
	"context"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Member is a member's knowledge about the cross-shard transactions of all its replicas.
type Member interface {
	// HasQuorum returns false if this member cannot reach a quorum of the shard's voters.
	HasQuorum(shard uint64) bool
	// Ledger returns this member's list of the cross-shard commits that only some of its replicas
	// have applied.
	Ledger() *Ledger
	// ResolvedRevision returns a revision up to which all local replicas have applied every write,
	// or 0 if none is known. It needs no quorum.
	ResolvedRevision(ctx context.Context) int64
}

// HasQuorum reports whether the connected members may form a quorum of the shard that d describes.
// A descriptor does not show whether a joining or leaving replica currently votes. Such a replica
// is therefore counted as a voter if it is connected, and ignored otherwise. If d is nil, the shard
// is assumed to have quorum.
func HasQuorum(d *kvdpb.Descriptor, connected func(member uint64) bool) bool {
	up, down := 0, 0
	for _, r := range d.GetReplicas() {
		switch changing := r.Joining || r.Leaving || r.Rebuild; {
		case r.Learner, r.NonVoting && !changing:
		case connected(r.Member):
			up++
		case !changing:
			down++
		}
	}
	return down == 0 || replication.IsQuorum(up, up+down)
}
