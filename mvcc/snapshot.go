package mvcc

import (
	"bytes"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Snapshot is a consistent view of a store: its data, local records and progress record all belong
// to the same batch. A snapshot is created per request and is not safe for concurrent use. It must
// be closed, because it pins memory and files, and blocks Store.Close.
//
// The callbacks of its scans may call Get, GetAt, Head and the accessors, and begin other scans.
// After the store is closed, every method returns ErrClosed.
type Snapshot struct {
	store *Store
	g     *generation
	// it is the Pebble iterator that serves point reads. Scans use clones of this iterator.
	it   *pebble.Iterator
	meta meta
	err  error
	// row is the buffer for seek keys. It initially uses rowBuf, to avoid an allocation.
	row    []byte
	rowBuf [96]byte
	// sweeps lists the key ranges that were removed from the store, and whose revision index
	// entries may still be visible in this snapshot. Reads must skip those entries.
	sweeps []sweep
	// background marks a snapshot for maintenance work, whose scans do not fill the cache of newest
	// versions.
	background bool
	// steps is the cost of the snapshot's scans so far, in iterator steps.
	steps int
}

// pointOptions make point reads use the bloom filters of all levels.
var pointOptions = pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly, UseL6Filters: true}

// NewSnapshot takes a snapshot of the store as of its last committed batch.
func (s *Store) NewSnapshot() *Snapshot {
	for {
		if sn, again := s.newSnapshot(); !again {
			return sn
		}
	}
}

// newSnapshot makes one attempt to take a snapshot. The result again is true if a shard merge began
// during the attempt, and the caller must then retry. Such a snapshot might treat the merged key
// range as one that was removed earlier, and would hide the range's new revision index entries.
func (s *Store) newSnapshot() (sn *Snapshot, again bool) {
	sn = &Snapshot{store: s}
	sn.row = sn.rowBuf[:0]
	if sn.g, sn.err = s.acquire(); sn.err != nil {
		return sn, false
	}
	g := sn.g
	unswept := g.unswept.Load()
	turn := g.turn.Load()
	published := g.published.Load()
	sn.sweeps = g.sweeps.list()
	it, err := g.db.NewIter(&pointOptions)
	if err != nil {
		sn.err = diskError("open iterator", err)
		return sn, false
	}
	sn.it = it
	if turn&1 == 0 && g.turn.Load() == turn {
		sn.meta = *published
		return sn, false
	}
	if g.unswept.Load() != unswept {
		sn.Close()
		return nil, true
	}
	// A commit ran concurrently, so the iterator may or may not see that batch. Read the store's
	// metadata record through the iterator, so that the record matches the iterator's data.
	sn.meta, sn.err = readMeta(sn.it)
	// sn.sweeps lists the removed key ranges whose revision index entries must be ignored. It must
	// combine the lists from before and after the iterator was created, because either list alone
	// may lack a range. The earlier list lacks a range that the concurrent commit has removed. The
	// later list lacks a range whose cleanup has just finished, although the iterator still sees
	// its entries.
	if more := g.sweeps.list(); len(more) > 0 {
		sn.sweeps = append(sn.sweeps[:len(sn.sweeps):len(sn.sweeps)], more...)
	}
	return sn, false
}

// swept reports whether the revision index entry of key at rev is a leftover that must be ignored.
// That is the case if the key's range was removed from the store at or after that revision.
func (sn *Snapshot) swept(key []byte, rev int64) bool {
	for i := range sn.sweeps {
		if w := &sn.sweeps[i]; w.drop <= sn.meta.drops && rev <= w.upto && w.span.Contains(key) {
			return true
		}
	}
	return false
}

// readMeta reads the store's metadata record through an iterator.
func readMeta(it *pebble.Iterator) (m meta, err error) {
	if !it.SeekPrefixGE(metaKey) {
		return m, diskError("read store record", it.Error())
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return m, diskError("read store record", err)
	}
	m, ok := decodeMeta(v)
	if !ok {
		return m, corruptf("store record %x", v)
	}
	return m, nil
}

// Close releases the snapshot. It may be called more than once.
func (sn *Snapshot) Close() {
	if sn.it != nil {
		stats := sn.it.Stats()
		sn.g.slots.read(lookupSteps * stats.ForwardSeekCount[pebble.InterfaceCall])
		// The read that hit an iterator error has already returned it.
		_ = sn.it.Close()
		sn.it = nil
	}
	if sn.g != nil {
		sn.g.release()
		sn.g = nil
	}
	if sn.err == nil {
		sn.err = ErrClosed
	}
}

// Err returns the error that made the snapshot unusable, if any.
func (sn *Snapshot) Err() error { return sn.err }

// AppliedIndex returns the index of the last Raft entry whose writes the snapshot contains.
func (sn *Snapshot) AppliedIndex() uint64 { return sn.meta.applied }

// LastRevision returns the largest revision that the snapshot contains.
func (sn *Snapshot) LastRevision() int64 { return sn.meta.last }

// CompactRevision returns the lowest revision that the snapshot can be read at.
func (sn *Snapshot) CompactRevision() int64 { return sn.meta.compact }

// GetLocal returns a local record, or nil if it does not exist. The caller owns the bytes.
func (sn *Snapshot) GetLocal(name []byte) ([]byte, error) {
	if sn.err != nil {
		return nil, sn.err
	}
	sn.row = appendLocalKey(sn.row[:0], name)
	if !sn.it.SeekPrefixGE(sn.row) {
		return nil, diskError("read local record", sn.it.Error())
	}
	v, err := sn.it.ValueAndErr()
	if err != nil {
		return nil, diskError("read local record", err)
	}
	return append(make([]byte, 0, len(v)), v...), nil
}

// ScanLocal calls fn with the local records whose names begin with prefix, in order. An error from
// fn ends the scan and is returned. The bytes are valid only during the call.
func (sn *Snapshot) ScanLocal(prefix []byte, fn func(name, value []byte) error) error {
	first := append([]byte{localPrefix}, prefix...)
	return sn.scanRows(appendPrefix(nil, first), appendPrefix(nil, prefixEnd(first)), func(it *pebble.Iterator) error {
		name, ok := decodeLocalKey(it.Key())
		if !ok {
			return corruptf("local record %x", it.Key())
		}
		if bytes.Equal(name, countsRecord) || bytes.HasPrefix(name, []byte(headerRecords)) {
			return nil // skip the store's internal records
		}
		v, err := it.ValueAndErr()
		if err != nil {
			return diskError("read local record", err)
		}
		return fn(name, v)
	})
}

// readable checks that the snapshot can be read at rev; 0 is the newest.
func (sn *Snapshot) readable(rev int64) error {
	if sn.err != nil {
		return sn.err
	}
	if rev < 0 {
		return fmt.Errorf("mvcc: negative revision %d", rev)
	}
	if rev > 0 && rev < sn.meta.compact {
		return &CompactedError{CompactRevision: sn.meta.compact}
	}
	return nil
}

// seek positions the point iterator at the version of key that was current at rev, or at the newest
// version if rev is 0. It returns the row's value, which is valid until the next read, or nil if
// the key had no version.
func (sn *Snapshot) seek(key []byte, rev int64) (row []byte, mod int64, err error) {
	if mod, err = sn.position(key, rev); mod == 0 || err != nil {
		return nil, 0, err
	}
	if row, err = sn.it.ValueAndErr(); err != nil {
		return nil, 0, diskError("read value", err)
	}
	return row, mod, nil
}

// position is like seek, but does not read the row. It returns the version's revision, or 0 if
// there is none.
func (sn *Snapshot) position(key []byte, rev int64) (mod int64, err error) {
	if err := sn.readable(rev); err != nil {
		return 0, err
	}
	if !keyspace.Valid(key) {
		return 0, fmt.Errorf("mvcc: key %s outside the key space", keyspace.Format(key))
	}
	if rev == 0 {
		sn.row = appendPrefix(sn.row[:0], key)
	} else {
		sn.row = appendVersionKey(sn.row[:0], key, rev)
	}
	if !sn.it.SeekPrefixGE(sn.row) {
		return 0, diskError("read key", sn.it.Error())
	}
	_, mod, ok := decodeVersionKey(sn.it.Key())
	if !ok {
		return 0, corruptf("row key %x", sn.it.Key())
	}
	return mod, nil
}

// Get returns the version of key that was current at rev, or the newest version if rev is 0. It
// returns nil if the key did not exist then. The caller owns the key and the value.
func (sn *Snapshot) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	row, mod, err := sn.lookUp(key, rev)
	if row == nil || err != nil {
		return nil, err
	}
	v, ok := decodeVersion(row, mod)
	if !ok {
		return nil, corruptVersion(key, mod)
	}
	if v.tombstone {
		return nil, nil
	}
	buf := make([]byte, len(key)+len(v.value))
	n := copy(buf, key)
	copy(buf[n:], v.value)
	return &mvccpb.KeyValue{
		Key:            buf[:n:n],
		Value:          buf[n:],
		CreateRevision: v.create,
		ModRevision:    mod,
		Version:        v.version,
		Lease:          v.lease,
	}, nil
}

// GetAt is like Get, but treats revision 0 as the empty state before the first write, instead of as
// the newest revision. Watches use it to read an event's previous value. It returns ErrCompacted
// below the compaction revision.
func (sn *Snapshot) GetAt(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	if rev <= 0 {
		// No key exists at revision 0, and any compaction makes that revision unreadable.
		if sn.err == nil && sn.meta.compact > 0 {
			return nil, &CompactedError{CompactRevision: sn.meta.compact}
		}
		return nil, sn.err
	}
	return sn.Get(key, rev)
}

// Head is a key's newest version without its value.
type Head struct {
	Create, Mod, Version, Lease int64
	// Exists is false if the key was never written or is deleted. The other fields are then 0.
	Exists bool
}

// Head returns the newest version of key without its value.
func (sn *Snapshot) Head(key []byte) (Head, error) {
	row, mod, err := sn.seekHeader(key, 0)
	if row == nil || err != nil {
		return Head{}, err
	}
	v, ok := decodeVersion(row, mod)
	if !ok {
		return Head{}, corruptVersion(key, mod)
	}
	if v.tombstone {
		return Head{}, nil
	}
	return Head{Create: v.create, Mod: mod, Version: v.version, Lease: v.lease, Exists: true}, nil
}

func corruptVersion(key []byte, mod int64) error {
	return corruptf("version of %s at revision %d", keyspace.Format(key), mod)
}
