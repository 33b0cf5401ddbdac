package scheduling

import (
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Wait describes a copy that a shard needs, and for which no member has the space.
type Wait struct {
	Shard  uint64
	Reason string
	// ForZones is set if the shard has all its replicas, but in too few zones.
	ForZones bool
}

// NeedsCopies reports whether any shard waits for a repair or for a move to another zone that a
// member could receive if it had the space. It does not call Plan.Space.
func (s *Plan) NeedsCopies() bool {
	return slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool {
		candidates, _ := s.candidates(d)
		return len(candidates) > 0
	})
}

// Waiting lists the repairs and the moves to another zone that cannot start for lack of space.
func (s *Plan) Waiting() (all []Wait) {
	for _, d := range s.view.Map.Live() {
		if wait, waits := s.waitsForSpace(d); waits {
			all = append(all, wait)
		}
	}
	return all
}

// waitsForSpace reports whether a shard needs a copy for which no member has the space. The status
// and the list of operations both use it, so that they agree.
func (s *Plan) waitsForSpace(d *kvdpb.Descriptor) (Wait, bool) {
	candidates, forZones := s.candidates(d)
	if len(candidates) == 0 || !s.measure() || s.Reserved(d.Shard) != nil ||
		slices.ContainsFunc(candidates, func(st *memberState) bool { return !s.capacity.Measured(st.id) || s.fits(d, st) }) {
		return Wait{}, false
	}
	reason := "no member has the space for a new replica"
	if forZones {
		reason = "several replicas share a zone, and the other zones have no space"
	} else if s.onlyHandsOver(d) {
		reason = "the data of the member that is being removed does not fit on the other members"
	}
	return Wait{d.Shard, reason, forZones}, true
}

// candidates returns the members that could receive the copy that a shard needs, whatever their
// space. It returns none if the shard needs no copy, or has an operation in progress.
func (s *Plan) candidates(d *kvdpb.Descriptor) (members []*memberState, forZones bool) {
	if !clusterstate.OrDefault(s.view.Settings.Repair, true) || clusterstate.Doing(s.view.Map, d) != "" {
		return nil, false
	}
	p, _ := s.examine(d)
	repair := p.staying < s.target || p.staying == s.target && p.gone != nil
	if !repair && !(s.zoned && s.fullyReplicated(d)) {
		return nil, false
	}
	for _, st := range s.receivers {
		if st.alive && d.ReplicaOn(st.id) == nil && (repair || s.spreads(d, st)) {
			members = append(members, st)
		}
	}
	return members, !repair
}
