package crossshard

import (
	"context"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Member holds optional extra methods for implementations of shard.TxnResolver and backup.Replicas.
// Those two interfaces are part of a released API, so no methods can be added to them.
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

// MemberOf returns its argument as a Member. If the argument does not implement Member, the result
// is a stub. The stub reports that every shard has quorum, and that no commit is partly applied.
func MemberOf(dependency any) Member {
	if m, ok := dependency.(Member); ok {
		return m
	}
	return standalone{}
}

type standalone struct{}

func (standalone) HasQuorum(uint64) bool                  { return true }
func (standalone) Ledger() *Ledger                        { return &Ledger{} }
func (standalone) ResolvedRevision(context.Context) int64 { return 0 }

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
	return down == 0 || up > down
}
