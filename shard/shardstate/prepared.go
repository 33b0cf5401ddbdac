package shardstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// overlapsPrepared reports whether an undecided transaction part has keys in the child of a split.
// The split's latch should have waited for that part.
func (s *State) overlapsPrepared(child *kvdpb.Descriptor) bool {
	right := SpanOf(child)
	for _, p := range s.Txns.Prepared {
		for _, span := range SpansOf(p.GetSpans()) {
			if span.Overlaps(right) {
				return true
			}
		}
	}
	return false
}
