package keycache

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Cache caches key metadata for the owners of all shards of a member. It grows on demand up to a
// limit, and evicts with the clock algorithm across shards.
type Cache struct {
	seed    maphash.Seed
	stripes []headStripe
}

// headStripe is one lock stripe of the cache. A key's hash selects its stripe.
type headStripe struct {
	sync.Mutex
	index map[headKey]int32
	slots []headSlot
	// free lists the unused slots.
	free []int32
	hand int
	// bytes is the approximate size of the stripe.
	bytes, limit int
	_            [16]byte // keeps the stripes' locks on different cache lines
}

type headKey struct {
	of  *Heads
	key string
}

type headSlot struct {
	headKey
	head mvcc.Head
	// round is the number of the set of shared snapshots (see [Snapshots]) that was in use when
	// the key last changed.
	round uint64
	used  bool
}

const (
	// headBytes is the memory that the cache needs per key, in bytes, not counting the key itself.
	headBytes = 144
	// usualKey is the assumed key length when the cache is sized by a number of keys.
	usualKey = 48
	// The cache is divided into stripes, each with its own lock. stripeBytes is the smallest useful
	// size of a stripe. maxStripes limits the number of stripes, and is enough for any number of
	// cores. Both are powers of two.
	stripeBytes = 64 << 10
	maxStripes  = 64
)

// New returns a cache of about the given size.
func New(bytes int64) *Cache {
	n := 1
	for n < maxStripes && int64(n)*stripeBytes < bytes {
		n *= 2
	}
	m := &Cache{seed: maphash.MakeSeed(), stripes: make([]headStripe, n)}
	for i := range m.stripes {
		m.stripes[i].index = make(map[headKey]int32)
		m.stripes[i].limit = int(bytes / int64(n))
	}
	return m
}

// ForKeys returns a cache for about n keys.
func ForKeys(n int) *Cache { return New(int64(n) * (headBytes + usualKey)) }

// lock returns the stripe of a key, locked.
func (m *Cache) lock(key []byte) *headStripe {
	s := &m.stripes[maphash.Bytes(m.seed, key)&uint64(len(m.stripes)-1)]
	s.Lock()
	return s
}

// Heads caches the metadata of a shard's recently used keys, so that a put usually reads nothing
// from the store. It holds only the newest version of each key.
//
// The cache is never stale, for two reasons. It belongs to one period of ownership,
// during which only this owner's writes apply. And a key is added or changed only while it is
// latched, when a request is evaluated or applied.
//
// The cache also tells reads whether they can use the store snapshots that they share (see
// [Snapshots]). It marks each key that has changed since those snapshots were opened. Reads use
// the snapshots for all other keys, including keys that are not cached. Evicting a marked key
// therefore replaces the snapshots. The period in which one set of snapshots is used is a round.
type Heads struct {
	in *Cache
	// round is the number of the set of snapshots that reads currently share (see [Snapshots]).
	// changed counts the keys that were written since that set came into use.
	round   atomic.Uint64
	changed atomic.Int64
}

// roundKeys is the number of changed keys after which the shared snapshots are replaced (see
// [Snapshots]). A read of a changed key cannot use them, and must open its own snapshot.
const roundKeys = 4096

// State is the result of looking up a key in the cache.
type State struct {
	Head mvcc.Head
	// Known is set if the field Head is valid, and so describes the key's newest version. That
	// includes the case that the key does not exist.
	Known bool
	// unchanged is set if the key has not been written since the current set of shared snapshots
	// came into use, so that those snapshots have its current value. The field round holds the
	// number of that set (see [Snapshots]).
	unchanged bool
	round     uint64
}

// NewHeads returns an empty part of a cache, for one period of a shard's ownership.
func NewHeads(in *Cache) *Heads {
	h := &Heads{in: in}
	h.round.Store(1)
	return h
}

// Get looks up a key in the cache.
func (h *Heads) Get(key []byte) State {
	m := h.in.lock(key)
	defer m.Unlock()
	i, ok := m.index[headKey{h, string(key)}]
	if !ok {
		return State{unchanged: true, round: h.round.Load()}
	}
	s := &m.slots[i]
	s.used = true
	round := h.round.Load()
	return State{Head: s.head, Known: true, unchanged: s.round != round, round: round}
}

// Has reports whether the cache can answer a read of a key's metadata without the store, and
// also a read of its value if value is set. The key may be evicted at any time, so the result only
// serves to choose the goroutine for the read.
func (h *Heads) Has(key []byte, value bool) bool {
	s := h.Get(key)
	return s.Known && (!value || !s.Head.Exists)
}

// Put caches the metadata of a key that was read from the store.
func (h *Heads) Put(key []byte, head mvcc.Head) {
	m := h.in.lock(key)
	defer m.Unlock()
	if s := m.slotLocked(h, key); s != nil {
		s.head = head
	}
}

// slotLocked returns a key's slot, allocating one if necessary. It returns nil if the key is too
// large to cache.
func (m *headStripe) slotLocked(h *Heads, key []byte) *headSlot {
	if i, ok := m.index[headKey{h, string(key)}]; ok {
		return &m.slots[i]
	}
	size := headBytes + len(key)
	if size > m.limit {
		return nil
	}
	for m.bytes+size > m.limit {
		m.forgetLocked()
	}
	m.bytes += size
	i := int32(len(m.slots))
	if n := len(m.free); n > 0 {
		i, m.free = m.free[n-1], m.free[:n-1]
	} else {
		m.slots = append(m.slots, headSlot{})
	}
	s := &m.slots[i]
	s.headKey = headKey{h, string(key)}
	m.index[s.headKey] = i
	return s
}

// forgetLocked evicts one key from this stripe of the cache, chosen by the clock (second chance)
// algorithm. The stripe must not be empty.
func (m *headStripe) forgetLocked() {
	for {
		i := m.hand
		m.hand = (m.hand + 1) % len(m.slots)
		s := &m.slots[i]
		switch {
		case s.of == nil:
		case s.used:
			s.used = false
		default:
			s.of.endRound(s.round)
			delete(m.index, s.headKey)
			m.bytes -= headBytes + len(s.key)
			*s = headSlot{}
			m.free = append(m.free, int32(i))
			return
		}
	}
}

// Applied updates the cache with the effects of an applied write, before the write's latches are
// released. A deletion updates only keys that are already cached, so that a large range delete does
// not evict all other keys.
func (h *Heads) Applied(rev int64, effects []mvcc.Effect) {
	unmarked := false
	// Process bulk deletes before the other effects, because they remove only keys that existed
	// before this revision.
	for i := range effects {
		if e := &effects[i]; e.Bulk != nil {
			h.deleted(e.BulkSpan(), e.Bulk.Lease)
			unmarked = true
		}
	}
	for i := range effects {
		if e := &effects[i]; e.Bulk == nil && !h.change(rev, e) {
			unmarked = true
		}
	}
	if unmarked {
		h.endRound(h.round.Load())
	}
}

// deleted marks the cached keys of span as nonexistent after a bulk delete. If lease is not zero,
// only the keys attached to that lease are affected.
func (h *Heads) deleted(span keyspace.Span, lease int64) {
	start, end := string(span.Start), string(span.End)
	for i := range h.in.stripes {
		m := &h.in.stripes[i]
		m.Lock()
		for j := range m.slots {
			if s := &m.slots[j]; s.of == h && start <= s.key && s.key < end && (lease == 0 || s.head.Lease == lease) {
				s.head = mvcc.Head{}
			}
		}
		m.Unlock()
	}
}

// change updates the cache with one key's change at revision rev, and marks the key as changed so
// that reads do not use an older shared snapshot for it. It returns false if the key is not in the
// cache afterward, and therefore could not be marked.
func (h *Heads) change(rev int64, e *mvcc.Effect) bool {
	m := h.in.lock(e.Key)
	defer m.Unlock()
	if e.Tombstone {
		i, ok := m.index[headKey{h, string(e.Key)}]
		if ok {
			m.slots[i].head = mvcc.Head{}
			h.mark(&m.slots[i])
		}
		return ok
	}
	s := m.slotLocked(h, e.Key)
	if s == nil {
		return false
	}
	s.head = mvcc.Head{Create: e.Create, Mod: rev, Version: e.Version, Lease: e.Lease, Exists: true}
	if e.Create == 0 {
		s.head.Create = rev
	}
	h.mark(s)
	return true
}

// mark records that a key has changed since the current shared snapshots came into use (see
// [Snapshots]). It is harmless if those snapshots are replaced concurrently. The store already
// has the change, so every later snapshot includes it.
func (h *Heads) mark(s *headSlot) {
	round := h.round.Load()
	if s.round == round {
		return
	}
	if h.changed.Add(1) > roundKeys {
		h.endRound(round)
	}
	s.round = round
}

// endRound declares the set of shared snapshots with the given number outdated, so that reads
// switch to a new set (see [Snapshots]). It does nothing if that set is already outdated.
func (h *Heads) endRound(round uint64) {
	if h.round.CompareAndSwap(round, round+1) {
		h.changed.Store(0)
	}
}
