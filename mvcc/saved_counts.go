package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Persisting key counts
//
// A store saves its key counters in a record, so that it need not scan millions of keys after a
// restart. The record is written periodically and on Close, so it is out of date after a crash. It
// therefore includes its revision, and loading it replays the later changes from the revision
// index.
//
//   - The record is valid only if all later changes can be replayed. That requires two things. No
//     key range was removed from the store or merged into it since (meta.drops is unchanged). And
//     garbage collection has not passed the revision savedCounts.holds. An invalid record is
//     ignored, and the keys are counted by scanning.
//   - The record is rewritten before garbage collection starts, at a revision that collection will
//     not pass. If the store's last revision is too low for that, the record is written afterward,
//     and is valid until collection advances again.
//   - The record is loaded the first time that keys are counted, not when the store is opened. It
//     is read from the same snapshot as the changes to replay.
//   - It is a local (unversioned) record, hidden from ScanLocal. Every format version of the
//     snapshot stream carries local records, so a new replica also receives the counts.

// countsRecord is the name of the local record that stores the saved key counts. It cannot collide
// with callers' records, whose names never begin with a zero byte.
var countsRecord = []byte("\x00counts")

const (
	countsFormat = 1
	// maxSavedBuckets limits the number of buckets (counted key ranges) in the record of saved key
	// counts, and therefore the record's size.
	maxSavedBuckets = 1 << 15
	// The record of saved key counts is rewritten after saveAfterChanges key changes, or after
	// saveChangesPerBucket changes per bucket if that is more. This keeps the record a small
	// fraction of the bytes written.
	saveAfterChanges     = 4096
	saveChangesPerBucket = 2
	// Saved key counts are brought up to date by replaying the later changes. The store replays at
	// most replayBaseChanges changes, plus one change for every keysPerReplayedChange keys. If
	// there are more changes, it is cheaper to count the keys again with a scan.
	replayBaseChanges     = 256
	keysPerReplayedChange = 8
)

// savedCounts is the decoded form of the record in which a store saves its key counts across
// restarts.
type savedCounts struct {
	// rev is the revision at which the keys were counted. The counts are valid only until garbage
	// collection passes the revision in the field holds.
	rev, holds int64
	drops      uint64
	buckets    []bucket
}

// savedCountsInfo summarizes the key counts that are saved on disk. The store uses it to decide
// when to save them again.
type savedCountsInfo struct {
	rev, holds int64
	drops      uint64
	buckets    int
	// refined is true if every bucket (key range) in the saved record has a key count, and no
	// bucket is oversized.
	refined bool
	// changed is the store's running total of puts and deletes (generation.changed) at the time
	// when the key counts were saved.
	changed uint64
}

func appendCounts(dst []byte, k *savedCounts) []byte {
	dst = append(dst, countsFormat)
	dst = binary.AppendUvarint(dst, uint64(k.rev))
	dst = binary.AppendUvarint(dst, uint64(k.holds))
	dst = binary.AppendUvarint(dst, k.drops)
	var last []byte
	for i := range k.buckets {
		b := &k.buckets[i]
		n := commonPrefix(last, b.start)
		dst = binary.AppendUvarint(dst, uint64(n))
		dst = binary.AppendUvarint(dst, uint64(len(b.start)-n))
		dst = append(dst, b.start[n:]...)
		if b.known {
			dst = binary.AppendUvarint(dst, uint64(b.n)+1)
		} else {
			dst = append(dst, 0)
		}
		last = b.start
	}
	return dst
}

// decodeCounts parses a counts record. ok is false for an unknown format, which callers do not
// treat as corruption.
func decodeCounts(b []byte) (k *savedCounts, ok bool) {
	if len(b) == 0 || b[0] != countsFormat {
		return nil, false
	}
	k = &savedCounts{}
	k.rev, b, ok = uvarint(b[1:], true)
	k.holds, b, ok = uvarint(b, ok)
	var drops int64
	drops, b, ok = uvarint(b, ok)
	k.drops = uint64(drops)
	var last []byte
	for ok && len(b) > 0 {
		var shared, rest, n int64
		shared, b, ok = uvarint(b, ok)
		rest, b, ok = uvarint(b, ok)
		if !ok || shared > int64(len(last)) || rest > int64(len(b)) {
			return nil, false
		}
		start := append(append(make([]byte, 0, shared+rest), last[:shared]...), b[:rest]...)
		n, b, ok = uvarint(b[rest:], ok)
		if last != nil && bytes.Compare(last, start) >= 0 {
			return nil, false
		}
		k.buckets = append(k.buckets, bucket{start: start, n: max(n-1, 0), known: n > 0})
		last = start
	}
	ok = ok && len(k.buckets) > 0 && bytes.Equal(k.buckets[0].start, keyspace.Min()) && bytes.Compare(last, spaceEnd) < 0
	return k, ok
}

// state returns the summary of the saved key counts that the store keeps in memory.
func (k *savedCounts) state() *savedCountsInfo {
	return &savedCountsInfo{rev: k.rev, holds: k.holds, drops: k.drops, buckets: len(k.buckets), refined: refined(k.buckets)}
}

// copy returns a copy of the buckets, with their key counts as of revision rev. It combines
// neighboring buckets if there are more than maxSavedBuckets.
//
// ok is false in three cases:
//   - The log of key changes does not reach back to rev.
//   - A key range was removed or merged in meanwhile, so the argument drops differs from
//     c.mu.drops.
//   - No bucket has a count.
func (c *counters) copy(rev int64, drops uint64) (made []bucket, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev < c.mu.floor || drops != c.mu.drops {
		return nil, false
	}
	made = append(make([]bucket, 0, len(c.mu.buckets)), c.mu.buckets...)
	for i := range made {
		ok = ok || made[i].known
	}
	for _, ch := range c.newerLocked(rev) {
		if b := &made[c.findLocked(ch.key)]; b.known {
			b.n -= ch.delta
		}
	}
	if len(made) <= maxSavedBuckets {
		return made, ok
	}
	var all int64
	for i := range made {
		all += made[i].n
	}
	joined, most := made[:1], 2*all/maxSavedBuckets+bucketKeys
	for _, b := range made[1:] {
		last := &joined[len(joined)-1]
		if last.known == b.known && last.n+b.n <= most {
			last.n += b.n
			continue
		}
		joined = append(joined, b)
	}
	return joined, ok
}

// refined reports whether all buckets are counted and none is oversized. A bulk load leaves
// oversized buckets until they are split. They are expensive, because counting part of a bucket
// scans all of it.
func refined(buckets []bucket) bool {
	var all int64
	for i := range buckets {
		all += buckets[i].n
	}
	return !slices.ContainsFunc(buckets, func(b bucket) bool { return !b.known || b.n > 2*all/maxSavedBuckets+2*bucketMax })
}

// resume initializes the counters from saved buckets as of revision rev. It returns false and does
// nothing if the counters already have counts, or cannot bring the buckets up to date.
func (c *counters) resume(buckets []bucket, rev int64, drops uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev < c.mu.floor || drops != c.mu.drops || c.mu.lastID != 0 || len(c.mu.buckets) != 1 || c.mu.buckets[0].known {
		return false
	}
	newer := c.newerLocked(rev)
	c.mu.buckets, c.mu.needsRefinement = nil, false
	c.replaceLocked(0, 0, buckets)
	for _, ch := range newer {
		if b := &c.mu.buckets[c.findLocked(ch.key)]; b.known {
			b.n += ch.delta
		}
	}
	return true
}

// clip restricts key counts to span. The resulting buckets still cover the whole key space, but
// those outside span are empty.
func clip(buckets []bucket, span keyspace.Span) []bucket {
	made := []bucket{{start: keyspace.Min(), known: true}}
	for i := range buckets {
		whole := keyspace.Span{Start: buckets[i].start, End: spaceEnd}
		if i+1 < len(buckets) {
			whole.End = buckets[i+1].start
		}
		part := whole.Intersect(span)
		if part.Empty() {
			continue
		}
		b := bucket{start: part.Start}
		if part.Equal(whole) || buckets[i].n == 0 {
			b.n, b.known = buckets[i].n, buckets[i].known
		}
		if bytes.Equal(b.start, made[0].start) {
			made = made[:0]
		}
		made = append(made, b)
	}
	if bytes.Compare(span.End, spaceEnd) < 0 {
		made = append(made, bucket{start: span.End, known: true})
	}
	return made
}

// loadCounts loads the saved key counts into the in-memory counters. It does so only once after the
// database is opened.
func (sn *Snapshot) loadCounts(ctx context.Context) error {
	g := sn.g
	if g.recalled.Load() {
		return nil
	}
	select {
	case g.recalling <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	case <-sn.store.closing:
		return ErrClosed
	}
	defer func() { <-g.recalling }()
	if g.recalled.Load() {
		return nil
	}
	// Load the saved counts from a new snapshot instead of sn. The counters bring loaded counts up
	// to date from their log of recent key changes, and that log may not reach back to sn's
	// revision.
	now := sn.store.NewSnapshot()
	defer now.Close()
	if now.err != nil || now.g != g {
		return now.err
	}
	k, err := now.readCounts(ctx)
	if err != nil {
		return err
	}
	if k != nil {
		state := k.state()
		if g.counters.resume(k.buckets, now.meta.last, now.meta.drops) {
			g.kept.Store(state)
		}
	}
	g.recalled.Store(true)
	return nil
}

// readCounts reads the saved key counts and replays the later changes, up to the snapshot's
// revision. It returns nil if no valid counts are saved, or if scanning the keys is cheaper.
func (sn *Snapshot) readCounts(ctx context.Context) (*savedCounts, error) {
	record, err := sn.GetLocal(countsRecord)
	if record == nil || err != nil {
		return nil, err
	}
	k, ok := decodeCounts(record)
	if !ok || k.drops != sn.meta.drops || k.rev > sn.meta.last {
		return nil, nil
	}
	if touched, err := sn.touched(); err != nil || touched > k.holds {
		return nil, err
	}
	left := int64(0)
	for i := range k.buckets {
		left += k.buckets[i].n
	}
	left = left/keysPerReplayedChange + replayBaseChanges
	c := counters{}
	c.mu.buckets = k.buckets
	d := delivery{fn: func(_, _ int64, kv *mvccpb.KeyValue, tombstone bool) bool {
		b := &k.buckets[c.findLocked(kv.Key)]
		switch {
		case tombstone:
			b.n--
		case kv.Version == 1:
			b.n++
		}
		if !b.known {
			b.n = 0
		}
		left--
		return left > 0 && b.n >= 0
	}}
	if k.rev < sn.meta.last {
		if err := sn.indexEvents(ctx, keyspace.All(), k.rev+1, sn.meta.last, &d); err != nil || d.ended {
			return nil, err
		}
	}
	return k, nil
}

// touched returns the revision up to which the snapshot's history may have been garbage collected.
func (sn *Snapshot) touched() (int64, error) {
	if !sn.it.SeekPrefixGE(collectedKey) {
		return 0, diskError("read collected revision", sn.it.Error())
	}
	v, err := sn.it.ValueAndErr()
	if err != nil {
		return 0, diskError("read collected revision", err)
	}
	_, touched, ok := decodeCollected(v)
	if !ok {
		return 0, corruptf("collected revision %x", v)
	}
	return touched, nil
}

// countsDue is a cheap check of whether the key counts should be saved to disk again.
func (g *generation) countsDue() bool {
	if !g.recalled.Load() || g.staged.Load() != nil {
		return false
	}
	m, k := g.published.Load(), g.kept.Load()
	if m.last == 0 {
		return false
	}
	if g.changed.Load()-k.changed >= uint64(max(saveAfterChanges, saveChangesPerBucket*k.buckets)) {
		return true
	}
	outdated := k.drops != m.drops || !k.refined || (m.compact > k.holds && max(m.last, g.touched.Load()) >= m.compact)
	return outdated && !g.counters.needWork()
}

// saveCounts saves the key counts in a local record, unless the stored record is up to date.
func (g *generation) saveCounts() error {
	if !g.recalled.Load() {
		// The key counts on disk have not been loaded into memory yet, so do not overwrite them.
		return nil
	}
	// Block garbage collection while the record is written.
	g.collecting.Lock()
	defer g.collecting.Unlock()
	changed, m, before := g.changed.Load(), g.published.Load(), g.kept.Load()
	touched := g.touched.Load()
	if m.last == 0 || g.staged.Load() != nil || (before.refined && before.rev == m.last && before.drops == m.drops && before.holds >= max(touched, m.last)) {
		return nil
	}
	k := savedCounts{rev: m.last, holds: max(m.last, touched), drops: m.drops}
	var ok bool
	if k.buckets, ok = g.counters.copy(m.last, m.drops); !ok {
		return nil
	}
	b := g.db.NewBatch()
	// Closing a batch cannot fail in a way that matters.
	defer func() { _ = b.Close() }()
	if err := b.Set(appendLocalKey(nil, countsRecord), appendCounts(nil, &k), nil); err != nil {
		return diskError("write counts", err)
	}
	size := b.Len()
	if err := g.db.Apply(b, pebble.NoSync); err != nil {
		err = diskError("commit counts", err)
		g.store.fail(err)
		return err
	}
	g.wrote(size)
	state := k.state()
	state.changed = changed
	g.kept.Store(state)
	return nil
}

// rememberCounts loads the saved key counts if they are not loaded yet, and saves the current
// counts if the saved ones are out of date.
func (s *Store) rememberCounts(ctx context.Context) error {
	sn := s.NewSnapshot()
	defer sn.Close()
	if sn.err != nil {
		return sn.err
	}
	if err := sn.loadCounts(ctx); err != nil || !sn.g.countsDue() {
		return err
	}
	return sn.g.saveCounts()
}

// countsWithin returns the key counts for a new store that has only the keys in span, or nil if no
// counts are available. The keys in span must not change during the call.
func (s *Store) countsWithin(span keyspace.Span) []bucket {
	g, err := s.acquire()
	if err != nil {
		return nil
	}
	defer g.release()
	m := g.published.Load()
	if buckets, ok := g.counters.copy(m.last, m.drops); ok {
		return clip(buckets, span)
	}
	return nil
}
