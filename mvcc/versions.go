package mvcc

import (
	"bytes"
	"context"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Version is one version of a key, as passed to the callback of [Snapshot.Versions].
type Version struct {
	// Key is the encoded key. Key and Value are valid only during the call.
	Key, Value []byte
	// Revision and Sub give the version's position in the order of events.
	Revision, Sub int64
	// Create, Version and Lease are 0 for a tombstone.
	Create, Version, Lease int64
	Tombstone              bool
	// Ended is set only on a tombstone that deletes a key which the same revision has put. It holds
	// that put. See [Effect].
	Ended *Put
	// Passing marks an intermediate version: a later change in the same revision superseded it.
	// Versions visits it after the version that superseded it.
	Passing bool
	// Writer identifies the version's author (Batch.By), or is nil if unknown. It is valid only
	// during the call.
	Writer []byte
}

func versionOf(key []byte, rev int64, v *version, writer []byte) *Version {
	return &Version{Key: key, Value: v.value, Revision: rev, Sub: v.sub,
		Create: v.create, Version: v.version, Lease: v.lease, Tombstone: v.tombstone, Writer: writer}
}

// Versions calls fn with span's history between the revisions [from, to]. That history consists of
// the version of each key that was live at the start revision, the tombstones at the start
// revision, and every later version up to the end revision.
//
// Versions are visited in key order, newest first within a key. An error from fn ends the scan and
// is returned. Versions returns ErrCompacted if the start revision is below the compaction
// revision.
func (sn *Snapshot) Versions(ctx context.Context, span keyspace.Span, from, to int64, fn func(*Version) error) error {
	if sn.err != nil {
		return sn.err
	}
	if from < 0 || to < from {
		return fmt.Errorf("mvcc: versions from revision %d to %d", from, to)
	}
	if from < sn.meta.compact {
		return &CompactedError{CompactRevision: sn.meta.compact}
	}
	span = span.Intersect(keyspace.All())
	if span.Empty() {
		return nil
	}
	it, err := sn.rows(scanOptions(appendPrefix(nil, span.Start), appendPrefix(nil, span.End)))
	if err != nil {
		return err
	}
	var held []byte
	rows := 0
	for valid := it.First(); valid && err == nil; {
		if rows++; rows%checkEvery == 0 {
			if err = sn.proceed(ctx); err != nil {
				break
			}
		}
		key, rev, ok := decodeVersionKey(it.Key())
		if !ok {
			err = corruptf("row key %x", it.Key())
			break
		}
		if rev > to {
			valid = it.Next()
			continue
		}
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
		all, stepped, oldest := rev >= from, false, false
		if all && v.creates(rev) && rev > sn.meta.compact {
			// The revision may have deleted the key before, but not if the key has no older row.
			// Looking at the next row is much cheaper than the seek in earlierChanges.
			held = append(append(held[:0], key...), row...)
			key, row = held[:len(key)], held[len(key):]
			v, _ = decodeVersion(row, rev)
			valid, stepped = it.Next(), true
			oldest = !valid || !isVersionOf(it.Key(), key)
		}
		if all || !v.tombstone {
			writer, _, _ := takeWriter(row)
			err = sn.visit(key, rev, &v, writer, all && !oldest, fn)
		}
		switch {
		case err != nil, oldest:
		case rev <= from:
			// This version was current at the start of the requested revision range. Skip the key's
			// older versions.
			valid = it.NextPrefix()
		case stepped:
		default:
			valid = it.Next()
		}
	}
	if err == nil {
		err = diskError("scan versions", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

func isVersionOf(row, key []byte) bool {
	rowKey, _, ok := decodeVersionKey(row)
	return ok && bytes.Equal(rowKey, key)
}

// visit calls fn with the version v of key at revision rev. One revision can change a key several
// times. If the argument all is true, visit then calls fn with those earlier changes too.
func (sn *Snapshot) visit(key []byte, rev int64, v *version, writer []byte, all bool, fn func(*Version) error) error {
	last := versionOf(key, rev, v, writer)
	if !all || (v.ended == nil && !v.creates(rev)) {
		return fn(last)
	}
	before, err := sn.earlierChanges(key, rev, v)
	if err != nil {
		return err
	}
	if v.ended != nil {
		put := before[len(before)-1]
		last.Ended = &Put{Sub: put.sub, Value: put.value, Create: put.create, Version: put.version, Lease: put.lease}
	}
	if err := fn(last); err != nil {
		return err
	}
	for i := len(before) - 1; i >= 0; i-- {
		passing := versionOf(key, rev, &before[i], writer)
		passing.Passing = true
		if err := fn(passing); err != nil {
			return err
		}
	}
	return nil
}
