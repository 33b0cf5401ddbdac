package mvcc

import (
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// VisitEvent is called with one change of a key. kv is the new version. For a tombstone, it has
// only the encoded key and the revision of the deletion. The callback may retain kv.
type VisitEvent func(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) (more bool)

// Events calls fn for each change of a key in span, between the revisions from and to (both
// inclusive), ordered by revision and sub-revision. It delivers only whole revisions. It stops
// after the revision in which the total size of the keys and values reaches maxBytes. A maxBytes of
// 0 means no limit.
//
// next is the first revision that was not delivered: to+1 at the end, or the snapshot's last
// revision + 1 if that is smaller. If fn returns false, the scan ends, and next is the revision of
// the event that fn was given.
//
// Events returns ErrCompacted if from is below the compaction revision. The events at the
// compaction revision itself are still available.
func (sn *Snapshot) Events(ctx context.Context, span keyspace.Span, from, to int64, maxBytes int, fn VisitEvent) (next int64, err error) {
	if sn.err != nil {
		return from, sn.err
	}
	if from <= 0 {
		return from, fmt.Errorf("mvcc: events from revision %d", from)
	}
	if from < sn.meta.compact {
		return from, &CompactedError{CompactRevision: sn.meta.compact}
	}
	to = min(to, sn.meta.last)
	if to < from {
		return from, nil
	}
	span = span.Intersect(keyspace.All())
	if span.Empty() {
		return to + 1, nil
	}
	d := delivery{fn: fn, maxBytes: maxBytes, next: from}
	if span.IsKey() {
		err = sn.keyEvents(ctx, span.Start, from, to, &d)
	} else {
		err = sn.indexEvents(ctx, span, from, to, &d)
	}
	if err == nil && !d.ended {
		d.next = to + 1
	}
	return d.next, err
}

// delivery passes events to the callback, in whole revisions.
type delivery struct {
	fn       VisitEvent
	maxBytes int
	bytes    int
	// rev is the revision being delivered. next is the first revision that has not been delivered
	// completely.
	rev, next int64
	ended     bool
	slab      kvSlab
}

// begins is called before each event, and reports whether to deliver it. Once maxBytes is reached,
// the rest of the current revision is still delivered, and begins returns false at the first event
// of the next revision.
func (d *delivery) begins(rev int64) bool {
	if rev != d.rev {
		d.rev, d.next = rev, rev
		d.ended = d.maxBytes > 0 && d.bytes >= d.maxBytes
	}
	return !d.ended
}

// event delivers one event of the current revision.
func (d *delivery) event(sub int64, key []byte, v version) bool {
	kv := d.slab.add(key, v.value)
	kv.ModRevision = d.rev
	if !v.tombstone {
		kv.CreateRevision, kv.Version, kv.Lease = v.create, v.version, v.lease
	}
	d.bytes += len(key) + len(v.value)
	d.ended = !d.fn(d.rev, sub, kv, v.tombstone)
	return !d.ended
}

// keyEvents delivers the events of a single key, oldest first, by scanning its versions.
func (sn *Snapshot) keyEvents(ctx context.Context, key []byte, from, to int64, d *delivery) error {
	lower := appendVersionKey(nil, key, to)
	// Revisions are sorted in descending order, so the versions below the start revision (from)
	// sort at or after this upper bound.
	upper := appendVersionKey(nil, key, from-1)
	it, err := sn.rows(scanOptions(lower, upper))
	if err != nil {
		return err
	}
	rows := 0
	for valid := it.Last(); valid && err == nil; valid = it.Prev() {
		if rows++; rows%checkEvery == 0 {
			if err = sn.proceed(ctx); err != nil {
				break
			}
		}
		var more bool
		if more, err = sn.keyEvent(it, d); !more {
			break
		}
	}
	if err == nil {
		err = diskError("read versions", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

func (sn *Snapshot) keyEvent(it *pebble.Iterator, d *delivery) (more bool, err error) {
	key, rev, ok := decodeVersionKey(it.Key())
	if !ok {
		return false, corruptf("row key %x", it.Key())
	}
	if !d.begins(rev) {
		return false, nil
	}
	row, err := it.ValueAndErr()
	if err != nil {
		return false, diskError("read value", err)
	}
	v, ok := decodeVersion(row, rev)
	if !ok {
		return false, corruptVersion(key, rev)
	}
	if v.ended != nil || v.creates(rev) {
		before, err := sn.earlierChanges(key, rev, &v)
		if err != nil {
			return false, err
		}
		for _, b := range before {
			if !d.event(b.sub, key, b) {
				return false, nil
			}
		}
	}
	return d.event(v.sub, key, v), nil
}
