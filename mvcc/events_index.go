package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"sort"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// minWindow and maxWindow bound the number of revision index entries that are read at a time (a
	// [window]).
	minWindow, maxWindow = 64, 4096
	// defaultBulkEvents is the minimum number of puts, among the index entries read at a time, for
	// which Events tries to fetch the values with one scan instead of point lookups.
	defaultBulkEvents = 1024
	// These constants limit readWindow, which fetches the values of many events with one scan. The
	// scan gives up after it has visited bulkWaste rows for each event that it needs, or after it
	// has collected bulkBytes of values, or the caller's byte limit if that is lower.
	bulkWaste = 4
	bulkBytes = 8 << 20
)

// entry is a revision index entry and, once it has been read, the version that it refers to.
type entry struct {
	rev, sub  int64
	key       []byte
	tombstone bool
	// v is the version, once it has been read.
	v    version
	read bool
}

// window is a batch of consecutive revision index entries that Events reads and delivers together.
type window struct {
	entries []entry
	arena   []byte
}

// indexEvents delivers events by reading the revision index in batches of entries (windows). It
// fetches each entry's version with a point lookup. For a batch with many puts, it first tries one
// scan, which skips the blocks that contain none of the batch's revisions.
func (sn *Snapshot) indexEvents(ctx context.Context, span keyspace.Span, from, to int64, d *delivery) error {
	it, err := sn.rows(scanOptions(appendIndexStart(nil, from), appendIndexStart(nil, to+1)))
	if err != nil {
		return err
	}
	var w window
	for valid := it.First(); err == nil && !d.ended; {
		if valid, err = sn.fillWindow(ctx, it, valid, span, d.windowSize(), &w); err != nil || len(w.entries) == 0 {
			break
		}
		if w.puts() >= sn.store.engine.bulkEvents {
			if err = sn.readWindow(ctx, &w, min(cmp.Or(d.maxBytes, bulkBytes), bulkBytes)); err != nil {
				break
			}
		}
		err = sn.deliverWindow(&w, d)
	}
	if err == nil {
		err = diskError("scan revision index", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

// windowSize returns how many index entries to read next. Whatever is read beyond the byte limit is
// wasted, so the first window is small, and later ones depend on the size of the events so far.
func (d *delivery) windowSize() int {
	switch {
	case d.maxBytes <= 0:
		return maxWindow
	case d.bytes == 0:
		return minWindow
	}
	fitting := (d.maxBytes - d.bytes) / max(d.bytes/d.slab.given, 1)
	return min(max(fitting, 0), maxWindow-minWindow) + minWindow
}

// fillWindow replaces the contents of w with the next revision index entries whose keys are in
// span, and reports whether the iterator has more entries.
func (sn *Snapshot) fillWindow(ctx context.Context, it *pebble.Iterator, valid bool, span keyspace.Span, size int, w *window) (bool, error) {
	clear(w.entries)
	w.entries, w.arena = w.entries[:0], nil
	for rows := 1; valid && len(w.entries) < size; valid = it.Next() {
		if rows++; rows%checkEvery == 0 {
			if err := sn.proceed(ctx); err != nil {
				return false, err
			}
		}
		e, err := readIndexEntry(it)
		if err != nil {
			return false, err
		}
		if span.Contains(e.key) && !sn.swept(e.key, e.rev) {
			e.key = w.keep(e.key)
			w.entries = append(w.entries, e)
		}
	}
	return valid, nil
}

// keep copies b into a buffer that w owns, and returns the copy.
func (w *window) keep(b []byte) []byte {
	if cap(w.arena)-len(w.arena) < len(b) {
		w.arena = make([]byte, 0, max(len(b), 16<<10))
	}
	n := len(w.arena)
	w.arena = append(w.arena, b...)
	return w.arena[n:len(w.arena):len(w.arena)]
}

// puts counts the entries that have a value to be read.
func (w *window) puts() (n int) {
	for i := range w.entries {
		if !w.entries[i].tombstone {
			n++
		}
	}
	return n
}

// find returns the index entry with the given revision and sub-revision, or nil if w does not
// contain it.
func (w *window) find(rev, sub int64) *entry {
	i := sort.Search(len(w.entries), func(i int) bool {
		e := &w.entries[i]
		return e.rev > rev || (e.rev == rev && e.sub >= sub)
	})
	if i == len(w.entries) || w.entries[i].rev != rev || w.entries[i].sub != sub {
		return nil
	}
	return &w.entries[i]
}

// readWindow fetches the versions that the index entries in w refer to, with one scan in key order.
// If it meets too many unrelated rows or has collected maxBytes, it stops and leaves the rest to
// point lookups.
func (sn *Snapshot) readWindow(ctx context.Context, w *window, maxBytes int) error {
	lo, hi := w.entries[0].key, w.entries[0].key
	for i := range w.entries {
		if k := w.entries[i].key; bytes.Compare(k, lo) < 0 {
			lo = k
		} else if bytes.Compare(k, hi) > 0 {
			hi = k
		}
	}
	first, last := w.entries[0].rev, w.entries[len(w.entries)-1].rev
	opts := scanOptions(appendPrefix(nil, lo), appendPrefix(nil, keyspace.Key(hi).End))
	opts.PointKeyFilters = append(make([]pebble.BlockPropertyFilter, 0, 2), revisionFilter(first, last))
	it, err := sn.rows(opts)
	if err != nil {
		return err
	}
	left, gathered := bulkWaste*len(w.entries), 0
	for valid := it.First(); valid && left > 0 && gathered < maxBytes; left-- {
		if left%checkEvery == 0 {
			if err = sn.proceed(ctx); err != nil {
				break
			}
		}
		key, rev, ok := decodeVersionKey(it.Key())
		if !ok {
			err = corruptf("row key %x", it.Key())
			break
		}
		if rev < first {
			// Only older versions of this key follow.
			valid = it.NextPrefix()
			continue
		}
		if rev <= last {
			var row []byte
			if row, err = it.ValueAndErr(); err != nil {
				err = diskError("read value", err)
				break
			}
			v, ok := decodeVersion(row, rev)
			if !ok {
				err = corruptVersion(key, rev)
				break
			}
			if e := w.find(rev, v.sub); e != nil && !v.tombstone && bytes.Equal(e.key, key) {
				v.value = w.keep(v.value)
				e.v, e.read = v, true
				gathered += len(v.value)
			}
		}
		valid = it.Next()
	}
	if err == nil {
		err = diskError("scan versions", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

// deliverWindow delivers one event for each revision index entry in w, and reads the versions that
// have not been read yet.
func (sn *Snapshot) deliverWindow(w *window, d *delivery) error {
	for i := range w.entries {
		e := &w.entries[i]
		if !d.begins(e.rev) {
			return nil
		}
		if e.tombstone {
			e.v = version{tombstone: true}
		} else if !e.read {
			if err := sn.readEntry(e); err != nil {
				return err
			}
		}
		if !d.event(e.sub, e.key, e.v) {
			return nil
		}
	}
	return nil
}

// readEntry reads the version that a revision index entry refers to into e.v. The value is valid
// until the snapshot's next read.
func (sn *Snapshot) readEntry(e *entry) error {
	sn.row = appendVersionKey(sn.row[:0], e.key, e.rev)
	if !sn.it.SeekPrefixGE(sn.row) {
		if err := sn.it.Error(); err != nil {
			return diskError("read key", err)
		}
		return corruptVersion(e.key, e.rev)
	}
	if !bytes.Equal(sn.it.Key(), sn.row) {
		return corruptVersion(e.key, e.rev)
	}
	row, err := sn.it.ValueAndErr()
	if err != nil {
		return diskError("read value", err)
	}
	v, ok := decodeVersion(row, e.rev)
	if ok && v.ended != nil {
		e.v, err = v.endedPut(e.key, e.rev)
		return err
	}
	if !ok || v.tombstone {
		return corruptVersion(e.key, e.rev)
	}
	e.v = v
	return nil
}

// revisionProperty is the on-disk name of the property that records the revision range of each
// block and table. A scan for the changes in a revision range uses it to skip blocks.
const revisionProperty = "kvd.mvcc.revision"

func newRevisionCollector() pebble.BlockPropertyCollector {
	return sstable.NewBlockIntervalCollector(revisionProperty, revisionMapper{}, nil)
}

// revisionFilter selects the blocks that may contain a revision in [from, to]. It has false
// positives, so the caller must still check each row.
func revisionFilter(from, to int64) pebble.BlockPropertyFilter {
	return sstable.NewBlockIntervalFilter(revisionProperty, uint64(from), uint64(to)+1, nil)
}

type revisionMapper struct{}

// MapPointKey implements sstable.IntervalMapper.
func (revisionMapper) MapPointKey(key pebble.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	n := Split(key.UserKey)
	if len(key.UserKey)-n != suffixLen {
		return sstable.BlockInterval{}, nil
	}
	rev := binary.BigEndian.Uint64(key.UserKey[n:])
	return sstable.BlockInterval{Lower: rev, Upper: rev + 1}, nil
}

// MapRangeKeys implements sstable.IntervalMapper. A store has no range keys.
func (revisionMapper) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}
