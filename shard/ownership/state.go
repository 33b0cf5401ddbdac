package ownership

import (
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Rejection is the reason why a command has no effect. It depends only on the replicated state and
// the command, so all replicas reach the same result.
type Rejection uint8

const (
	// None means that the command applies.
	None Rejection = iota
	// WrongEpoch means that the command's epoch is not the current one.
	WrongEpoch
	// OutOfSequence means that an earlier command of the epoch is missing, or that this one is a
	// duplicate.
	OutOfSequence
	// NotServing means that the epoch's owner has not logged the Serving command yet.
	NotServing
	// Released means that the epoch's owner has given up ownership by logging the Release command.
	Released
)

func (r Rejection) String() string {
	switch r {
	case None:
		return "none"
	case WrongEpoch:
		return "wrong epoch"
	case OutOfSequence:
		return "out of sequence"
	case NotServing:
		return "not serving yet"
	case Released:
		return "released"
	}
	return fmt.Sprintf("rejection %d", uint8(r))
}

// State is the replicated record of a group's ownership. The zero value is a
// group that never had an owner.
type State struct {
	// Epoch numbers the periods of ownership. It never decreases.
	Epoch uint64
	// Member, Replica and Incarnation identify the owner of the epoch.
	Member, Replica, Incarnation uint64
	// Serving is set once the owner has waited for its predecessors' read leases to expire.
	Serving bool
	// Released is set once the owner has stopped permanently.
	Released bool
	// MustWait means that the owner may log the Serving command only after earlier read leases have
	// expired (see [WaitOut]).
	MustWait bool
	// NextSeq is the sequence number that the next write of the epoch carries.
	NextSeq uint64
	// ReadLeaseMillis is the duration of this epoch's read leases, as declared in the owner's
	// claim. PriorLeaseMillis is the duration of the earlier read leases, which must expire before
	// this owner serves. Zero means LeaseDuration.
	ReadLeaseMillis, PriorLeaseMillis uint32
}

// FromProto converts a protobuf message to a State. nil gives the zero State.
func FromProto(p *kvdpb.Ownership) State {
	return State{
		Epoch:       p.GetEpoch(),
		Member:      p.GetMember(),
		Replica:     p.GetReplica(),
		Incarnation: p.GetIncarnation(),
		Serving:     p.GetServing(),
		Released:    p.GetReleased(),
		MustWait:    p.GetMustWait(),
		NextSeq:     p.GetNextSeq(),

		ReadLeaseMillis:  p.GetReadLeaseMillis(),
		PriorLeaseMillis: p.GetPriorLeaseMillis(),
	}
}

// Proto returns the state as a message.
func (s State) Proto() *kvdpb.Ownership {
	return &kvdpb.Ownership{
		Epoch:       s.Epoch,
		Member:      s.Member,
		Replica:     s.Replica,
		Incarnation: s.Incarnation,
		Serving:     s.Serving,
		Released:    s.Released,
		MustWait:    s.MustWait,
		NextSeq:     s.NextSeq,

		ReadLeaseMillis:  s.ReadLeaseMillis,
		PriorLeaseMillis: s.PriorLeaseMillis,
	}
}

// IsOwner reports whether the given process owns the current epoch, serving or not.
func (s State) IsOwner(member, replica, incarnation uint64) bool {
	return s.Epoch != 0 && s.Member == member && s.Replica == replica && s.Incarnation == incarnation
}

// ApplyClaim makes the claiming replica the owner of a new epoch. It rejects the claim unless the
// claim names the current epoch as its predecessor.
//
// directSuccessor is true if the same process owned the previous epoch. Writes of that epoch that
// have not applied by now never will, so the owner may propose them again in the new epoch with the
// same revisions.
func (s *State) ApplyClaim(c *kvdpb.Claim) (rejection Rejection, directSuccessor bool) {
	if c.GetPreviousEpoch() != s.Epoch {
		return WrongEpoch, false
	}
	prev := *s
	*s = State{
		Epoch:       prev.Epoch + 1,
		Member:      c.GetMember(),
		Replica:     c.GetReplica(),
		Incarnation: c.GetIncarnation(),
		MustWait:    !prev.SkipsWait(c.GetMember()),

		ReadLeaseMillis: c.GetReadLeaseMillis(),
	}
	switch {
	case !s.MustWait:
	case prev.Serving:
		s.PriorLeaseMillis = prev.ReadLeaseMillis
	default:
		// The previous owner never served, so it held no read lease. But it was still waiting for
		// earlier read leases to expire, and the new owner must wait for those too.
		s.PriorLeaseMillis = prev.PriorLeaseMillis
	}
	return None, prev.IsOwner(c.GetMember(), c.GetReplica(), c.GetIncarnation())
}

// SkipsWait reports whether member can claim the next epoch without waiting for read leases to
// expire. That is always true if there was no previous owner. Otherwise the previous owner must
// have started serving, which proves that all leases before its own have expired. One of these
// conditions must then rule out the previous owner's own lease:
//   - The previous owner has released the shard, which ends its lease.
//   - The previous owner was the same member. An earlier run of the process is gone, and the
//     current run claims again only after it has stopped serving.
//
// A true result stays true until the next claim applies, so the member may propose the Serving
// command together with its claim. If another member's claim applies first, that Serving command
// makes the other member serve. That is equally safe, because no other replica can hold a lease by
// then.
func (s *State) SkipsWait(member uint64) bool {
	return s.Epoch == 0 || (s.Serving && (s.Released || s.Member == member))
}

// ApplyServing records that the owner of the epoch has finished waiting for earlier read leases to
// expire, and may serve.
func (s *State) ApplyServing(epoch uint64) Rejection {
	switch {
	case s.Epoch == 0 || epoch != s.Epoch:
		return WrongEpoch
	case s.Released:
		return Released
	}
	s.Serving = true
	return None
}

// ApplyRelease records that the owner of the epoch has stopped serving permanently. It rejects the
// command if the owner never started serving. Such an owner may not have finished waiting for
// earlier read leases, so the next owner must still wait for them.
func (s *State) ApplyRelease(epoch uint64) Rejection {
	if r := s.CheckServing(epoch); r != None {
		return r
	}
	s.Released = true
	return None
}

// CheckServing checks a command that needs a serving owner but has no sequence number.
func (s *State) CheckServing(epoch uint64) Rejection {
	switch {
	case s.Epoch == 0 || epoch != s.Epoch:
		return WrongEpoch
	case !s.Serving:
		return NotServing
	case s.Released:
		return Released
	}
	return None
}

// CheckWrite checks that a write has the current epoch and the next sequence number, and that the
// owner is serving.
func (s *State) CheckWrite(epoch, seq uint64) Rejection {
	if r := s.CheckServing(epoch); r != None {
		return r
	}
	if seq != s.NextSeq {
		return OutOfSequence
	}
	return None
}

// ApplyWrite advances the sequence number after a write that CheckWrite has accepted.
func (s *State) ApplyWrite() { s.NextSeq++ }
