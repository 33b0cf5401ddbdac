package clusterstate

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Map maps keys to shards, for one version of the placement state. It is immutable, and so are the
// descriptors that it returns.
//
// It is a sorted slice that is copied on every change. Splits and moves happen at most a few times
// per second, whereas every request looks up a key, which needs no allocation in a slice.
type Map struct {
	version uint64
	// live holds the descriptors of the shards that serve keys. It is sorted by key and covers the
	// key space without gaps. It is empty until the cluster is bootstrapped.
	live []*kvdpb.Descriptor
	// seeding holds the new shards (children) of splits in progress, sorted by shard ID. Their key
	// ranges are still routed to the parent shards.
	seeding []*kvdpb.Descriptor
	byID    map[uint64]*kvdpb.Descriptor
	// splitting maps the ID of each shard that is being split to its new child shard, until all
	// replicas of the child have their initial copy of the data.
	splitting map[uint64]*kvdpb.Descriptor
}

// NewMap builds a Map from descriptors. The descriptors in the LIVE phase must cover the key space
// without gaps or overlaps. The descriptors are not copied.
func NewMap(version uint64, shards map[uint64]*kvdpb.Descriptor) *Map {
	return newMap(version, shards, sortedLive(shards))
}

// newMap is NewMap for a caller that has already sorted the live descriptors.
func newMap(version uint64, shards map[uint64]*kvdpb.Descriptor, live []*kvdpb.Descriptor) *Map {
	m := &Map{version: version, live: live, byID: maps.Clone(shards), splitting: map[uint64]*kvdpb.Descriptor{}}
	for _, d := range live {
		if d.Parent != 0 && unseeded(d) {
			m.splitting[d.Parent] = d
		}
	}
	if len(live) == len(shards) {
		return m
	}
	for _, d := range shards {
		if d.Phase == kvdpb.Descriptor_SEEDING {
			m.splitting[d.Parent] = d
			m.seeding = append(m.seeding, d)
		}
	}
	slices.SortFunc(m.seeding, func(a, b *kvdpb.Descriptor) int { return cmp.Compare(a.Shard, b.Shard) })
	return m
}

// Version returns the version of the cluster state from which the map was built.
func (m *Map) Version() uint64 { return m.version }

// Len returns how many live shards there are.
func (m *Map) Len() int { return len(m.live) }

// Live returns the live descriptors in key order. The caller must not change
// the slice.
func (m *Map) Live() []*kvdpb.Descriptor { return m.live }

// Seeding returns the shards that are being created by splits and do not serve keys yet, sorted by
// shard ID. The caller must not modify the slice.
func (m *Map) Seeding() []*kvdpb.Descriptor { return m.seeding }

// All returns every shard by ID. That includes shards that are being created by a split and do not
// serve keys yet. The caller must not modify the map.
func (m *Map) All() map[uint64]*kvdpb.Descriptor { return m.byID }

// ByID returns the descriptor of a shard, or nil if there is none. It also finds a shard that is
// being created by a split and does not serve keys yet.
func (m *Map) ByID(shard uint64) *kvdpb.Descriptor { return m.byID[shard] }

// SplitChild returns the shard that is being split off the given shard, as long as some replica of
// that child lacks its initial copy of the data. Otherwise it returns nil. The child may already be
// serving keys.
func (m *Map) SplitChild(shard uint64) *kvdpb.Descriptor { return m.splitting[shard] }

// Lookup returns the live shard that holds an encoded key. It returns nil for a key outside the key
// space, or if the cluster is not bootstrapped yet.
func (m *Map) Lookup(key []byte) *kvdpb.Descriptor {
	i := m.search(key)
	if i < 0 || bytes.Compare(key, m.live[i].End) >= 0 {
		return nil
	}
	return m.live[i]
}

// Overlapping returns the live shards that hold a part of the span, in key
// order. The result aliases the map; the caller must not change it.
func (m *Map) Overlapping(span keyspace.Span) []*kvdpb.Descriptor {
	if span.Empty() || len(m.live) == 0 {
		return nil
	}
	from := max(m.search(span.Start), 0)
	if bytes.Compare(span.Start, m.live[from].End) >= 0 {
		return nil
	}
	to := from + sort.Search(len(m.live)-from, func(i int) bool {
		return bytes.Compare(m.live[from+i].Start, span.End) >= 0
	})
	return m.live[from:to:to]
}

// search returns the index of the last live shard that begins at or below key;
// -1 if there is none.
func (m *Map) search(key []byte) int {
	lo, hi := 0, len(m.live)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if bytes.Compare(m.live[mid].Start, key) <= 0 {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo - 1
}
