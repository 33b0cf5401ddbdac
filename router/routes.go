package router

import (
	"bytes"
	"maps"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// routes maps keys to shards and owners. Its base is the range map that this member has applied.
// That map can lag, so routes also caches the newer descriptors and owners that it has learned from
// redirect errors, announcements and responses.
//
// Invariants:
//  1. A learned descriptor is used for a key only if its generation is higher than that of the
//     base's descriptor. The generation for a key always rises, whichever shard holds the key.
//  2. Learned descriptors do not overlap, and are replaced only by higher generations.
//  3. An owner from a redirect or an announcement is replaced by one with a higher epoch, or by a
//     member that responds as the owner. Responses carry no epoch and may arrive late,
//     so an owner from a response is replaced by any other whose epoch is not lower.
//
// Assertions check that descriptors do not overlap and that epochs never fall.
// TestRoutesStayConsistentUnderRandomSplits covers the generations, and
// TestLearnedOwnerIsReplacedOnlyByHigherEpoch the rest of 3.
//
// A wrong route costs a round trip and never correctness: shards check every
// key themselves. Readers take no lock; updates are rare.
type routes struct {
	base    func() *clusterstate.Map
	learned atomic.Pointer[[]*kvdpb.Descriptor]
	owners  atomic.Pointer[map[uint64]knownOwner]
	// ownerChanged is called without the lock after a shard's known owner has changed.
	ownerChanged func(shard uint64)
	// mu serializes updates of the fields learned and owners.
	mu sync.Mutex
}

type knownOwner struct {
	member, epoch uint64
	// responded is set if the owner was learned from a successful response and not from a redirect.
	// Responses carry no epoch, so the field epoch then keeps the last known value.
	responded bool
	// failed is the member that lost the shard in the failover that began this epoch, if known.
	failed uint64
}

// yieldsTo reports whether a claim with the given epoch replaces the known owner.
func (o knownOwner) yieldsTo(member, epoch uint64) bool {
	return epoch > o.epoch || epoch == o.epoch && o.responded && member != o.member
}

func newRoutes(base func() *clusterstate.Map) *routes {
	t := &routes{base: base, ownerChanged: func(uint64) {}}
	t.learned.Store(&[]*kvdpb.Descriptor{})
	t.owners.Store(&map[uint64]knownOwner{})
	return t
}

// lookup returns the shard that contains a key, or nil if there is no range map yet.
func (t *routes) lookup(key []byte) *kvdpb.Descriptor {
	d := t.base().Lookup(key)
	if learned := *t.learned.Load(); len(learned) > 0 {
		if l := find(learned, key); l != nil && (d == nil || l.Generation > d.Generation) {
			return l
		}
	}
	return d
}

// find returns the descriptor that contains key, from a sorted list.
func find(ds []*kvdpb.Descriptor, key []byte) *kvdpb.Descriptor {
	i := sort.Search(len(ds), func(i int) bool { return bytes.Compare(ds[i].Start, key) > 0 }) - 1
	if i < 0 || bytes.Compare(key, ds[i].End) >= 0 {
		return nil
	}
	return ds[i]
}

// piece is the part of a span that falls within one shard.
type piece struct {
	desc *kvdpb.Descriptor
	span keyspace.Span
}

// split divides a span at shard boundaries and returns the pieces in key order. ok is false if
// there is no range map yet.
func (t *routes) split(span keyspace.Span) (pieces []piece, ok bool) {
	learned := *t.learned.Load()
	for at := span.Start; bytes.Compare(at, span.End) < 0; {
		d := t.lookup(at)
		if d == nil {
			return nil, false
		}
		end := d.End
		// End the piece early if a newer descriptor, learned from a redirect, begins inside d's
		// range.
		i := sort.Search(len(learned), func(i int) bool { return bytes.Compare(learned[i].Start, at) > 0 })
		for ; i < len(learned) && bytes.Compare(learned[i].Start, end) < 0; i++ {
			if learned[i].Generation > d.Generation {
				end = learned[i].Start
			}
		}
		if bytes.Compare(end, span.End) > 0 {
			end = span.End
		}
		pieces = append(pieces, piece{desc: d, span: keyspace.Span{Start: at, End: end}})
		at = end
	}
	if invariants.Enabled {
		checkPieces(span, pieces)
	}
	return pieces, true
}

// learn adopts those descriptors from a redirect that are newer than the known routes, and reports
// whether there were any.
func (t *routes) learn(ds []*kvdpb.Descriptor) (news bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	base, learned := t.base(), *t.learned.Load()
	for _, d := range ds {
		// Skip a descriptor if its shard does not serve keys yet, if its key range is empty, or if
		// it is not newer than the range map. The child shard of an unfinished split does not serve
		// keys yet, because they are still routed to the parent.
		if d == nil || d.Phase != kvdpb.Descriptor_LIVE || bytes.Compare(d.Start, d.End) >= 0 || !newer(base, d) {
			continue
		}
		over := keyspace.Span{Start: d.Start, End: d.End}
		old := func(l *kvdpb.Descriptor) bool { return over.Overlaps(keyspace.Span{Start: l.Start, End: l.End}) }
		if slices.ContainsFunc(learned, func(l *kvdpb.Descriptor) bool { return old(l) && l.Generation >= d.Generation }) {
			continue
		}
		next := make([]*kvdpb.Descriptor, 0, len(learned)+1)
		for _, l := range learned {
			if !old(l) {
				next = append(next, l)
			}
		}
		next = append(next, d)
		slices.SortFunc(next, func(a, b *kvdpb.Descriptor) int { return bytes.Compare(a.Start, b.Start) })
		learned, news = next, true
	}
	if invariants.Enabled {
		checkLearned(learned)
	}
	if news {
		t.learned.Store(&learned)
	}
	return news
}

// newer reports whether d is newer than the map's descriptor for d's start key.
func newer(m *clusterstate.Map, d *kvdpb.Descriptor) bool {
	b := m.Lookup(d.Start)
	return b == nil || b.Generation < d.Generation
}

// forget drops the cached descriptors and owners that a change of the range map has made obsolete.
func (t *routes) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	base := t.base()
	if learned := *t.learned.Load(); len(learned) > 0 {
		kept := make([]*kvdpb.Descriptor, 0, len(learned))
		for _, l := range learned {
			if newer(base, l) {
				kept = append(kept, l)
			}
		}
		t.learned.Store(&kept)
	}
	owners := maps.Clone(*t.owners.Load())
	maps.DeleteFunc(owners, func(shard uint64, _ knownOwner) bool {
		return base.ByID(shard) == nil && !slices.ContainsFunc(*t.learned.Load(), func(l *kvdpb.Descriptor) bool { return l.Shard == shard })
	})
	t.owners.Store(&owners)
}

// learnOwner records the owner that a redirect names, and reports whether the routes changed.
func (t *routes) learnOwner(shard, member, epoch uint64) (news bool) {
	return shard != 0 && t.changeOwner(shard, func(old knownOwner, known bool) (knownOwner, bool) {
		return knownOwner{member: member, epoch: epoch}, !known || old.yieldsTo(member, epoch)
	})
}

// learnClaims records the shards that a member has announced as its own.
func (t *routes) learnClaims(member uint64, claims []*kvdpb.AnnouncedClaim) {
	t.mu.Lock()
	owners := maps.Clone(*t.owners.Load())
	for _, c := range claims {
		// A redirect may have named the same owner, but not the one that failed.
		if old := owners[c.Shard]; old.yieldsTo(member, c.Epoch) || c.Epoch == old.epoch && c.Failed != 0 {
			owners[c.Shard] = knownOwner{member: member, epoch: c.Epoch, failed: c.Failed}
		}
	}
	t.owners.Store(&owners)
	t.mu.Unlock()
	for _, c := range claims {
		t.ownerChanged(c.Shard)
	}
}

// learnResponder records that a member has responded as a shard's owner.
func (t *routes) learnResponder(shard, member uint64) {
	t.changeOwner(shard, func(old knownOwner, _ bool) (knownOwner, bool) {
		return knownOwner{member: member, epoch: old.epoch, responded: true}, member != old.member
	})
}

// changeOwner replaces a shard's known owner if change returns true. The common case, in which
// nothing changes, takes no lock.
func (t *routes) changeOwner(shard uint64, change func(old knownOwner, known bool) (next knownOwner, news bool)) bool {
	old, known := (*t.owners.Load())[shard]
	if _, news := change(old, known); !news {
		return false
	}
	t.mu.Lock()
	old, known = (*t.owners.Load())[shard]
	next, news := change(old, known)
	if news {
		if invariants.Enabled {
			invariants.Assert(next.epoch >= old.epoch, "router: the epoch of shard %d falls from %d to %d", shard, old.epoch, next.epoch)
		}
		owners := maps.Clone(*t.owners.Load())
		owners[shard] = next
		t.owners.Store(&owners)
	}
	t.mu.Unlock()
	if news {
		t.ownerChanged(shard)
	}
	return news
}

// owner returns the cached owner of a shard, or the zero value.
func (t *routes) owner(shard uint64) knownOwner { return (*t.owners.Load())[shard] }
