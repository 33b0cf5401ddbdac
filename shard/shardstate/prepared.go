package shardstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// overlapsPrepared reports whether a prepared, undecided transaction has keys in the child of a
// split. That should not happen, because the split's latch waits for such transactions.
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
