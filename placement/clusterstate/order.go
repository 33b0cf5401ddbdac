package clusterstate

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// order caches the descriptors of the live shards in key order. After a few descriptors have
// changed, [State.inOrder] can update a copy of this list instead of sorting all descriptors again.
type order struct {
	// live is the sorted list, or nil before the first call of inOrder. It is never modified in
	// place, because views share it.
	live []*kvdpb.Descriptor
	// These fields detect changes since the last call of [State.inOrder]. count is the number of
	// descriptors at that call, including shards that did not serve keys yet. The field "set" holds
	// the IDs of the shards whose descriptors have been modified since. Every descriptor that is
	// written to storage counts as modified.
	count int
	set   map[uint64]struct{}
}

func before(a, b *kvdpb.Descriptor) int {
	return cmp.Or(bytes.Compare(a.Start, b.Start), cmp.Compare(a.Shard, b.Shard))
}

// inOrder returns the live descriptors in key order. The caller must not change the
// slice.
func (s *State) inOrder() []*kvdpb.Descriptor {
	o := &s.order
	switch {
	case o.live != nil && len(o.set) == 0 && o.count == len(s.Shards):
		return o.live
	case o.live == nil || len(o.set) > len(s.Shards)/8:
		o.live = sortedLive(s.Shards)
	default:
		o.live = s.reordered()
	}
	o.count = len(s.Shards)
	clear(o.set)
	return o.live
}

// reordered returns the cached sorted list, updated with the descriptors that changed since the
// last call of inOrder.
func (s *State) reordered() []*kvdpb.Descriptor {
	var set []*kvdpb.Descriptor
	for id := range s.order.set {
		if d := s.Shards[id]; d != nil && d.Phase == kvdpb.Descriptor_LIVE {
			set = append(set, d)
		}
	}
	slices.SortFunc(set, before)
	merged := make([]*kvdpb.Descriptor, 0, len(s.order.live)+len(set))
	for _, d := range s.order.live {
		_, again := s.order.set[d.Shard]
		if again || s.Shards[d.Shard] != d {
			continue
		}
		for len(set) > 0 && before(set[0], d) < 0 {
			merged, set = append(merged, set[0]), set[1:]
		}
		merged = append(merged, d)
	}
	return append(merged, set...)
}

// CheckOrder compares the cached order with a full sort.
func (s *State) CheckOrder() error {
	if !slices.Equal(s.inOrder(), sortedLive(s.Shards)) {
		return fmt.Errorf("the live shards are out of order")
	}
	return nil
}
