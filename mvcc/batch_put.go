package mvcc

import (
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Put writes one key's change (effect) at revision rev, and adds it to the revision index. rev must
// be above the store's last revision, and calls must be in revision order. sub numbers the changes
// within a revision in ascending order. The caller must not modify the effect's bytes until Commit.
//
// One revision may change a key up to three times, in the order delete, put, delete (see
// repeated_changes.go).
func (b *Batch) Put(rev, sub int64, e *Effect) {
	b.PutRevision(rev, []Effect{*e}, []int64{sub})
}

// PutRevision is like Put, but writes all effects of one revision. subs holds their sub-revisions.
// If subs is nil, the effects are numbered from 0.
//
// It writes all header records first, then all versions, then the revision index, and then the
// lease index. That is the order in which the store sorts them. The rows of a range delete
// therefore reach Pebble already sorted, which makes inserting them much faster.
func (b *Batch) PutRevision(rev int64, effects []Effect, subs []int64) {
	sub := func(i int) int64 {
		if subs != nil {
			return subs[i]
		}
		return int64(i)
	}
	for i := 0; i < len(effects) && b.err == nil; i++ {
		if b.err = b.check(rev, sub(i), &effects[i]); b.err == nil {
			b.count(rev, &effects[i])
			b.err = b.updateHeader(rev, sub(i), &effects[i])
		}
	}
	for i := 0; i < len(effects) && b.err == nil; i++ {
		b.err = b.writeVersion(rev, sub(i), &effects[i])
	}
	for i := 0; i < len(effects) && b.err == nil; i++ {
		b.err = b.writeIndexEntry(rev, sub(i), effects[i].Key, effects[i].Tombstone)
	}
	for i := 0; i < len(effects) && b.err == nil; i++ {
		b.err = b.index(&effects[i])
	}
}

func (b *Batch) check(rev, sub int64, e *Effect) error {
	switch last := b.g.published.Load().last; {
	case b.staging != nil:
		return errors.New("mvcc: Put in a batch that stages or absorbs")
	case !b.importing && (rev <= last || rev < b.meta.last):
		return fmt.Errorf("mvcc: revision %d after %d", rev, max(last, b.meta.last))
	case sub < 0:
		return fmt.Errorf("mvcc: negative sub-revision %d", sub)
	case !keyspace.Valid(e.Key):
		return fmt.Errorf("mvcc: key %s outside the key space", keyspace.Format(e.Key))
	case e.Bulk != nil:
		return fmt.Errorf("mvcc: bulk delete from %s was not expanded", keyspace.Format(e.Key))
	case e.Tombstone:
		return checkEnded(rev, sub, e)
	case e.Ended != nil:
		return fmt.Errorf("mvcc: put of %s that ends another one", keyspace.Format(e.Key))
	case e.Create < 0 || e.Create > rev:
		return fmt.Errorf("mvcc: key %s of revision %d created at %d", keyspace.Format(e.Key), rev, e.Create)
	case e.Version < 1:
		return fmt.Errorf("mvcc: key %s with version %d", keyspace.Format(e.Key), e.Version)
	}
	return nil
}

// count records an effect in the batch's statistics and in the changes to the number of live keys.
func (b *Batch) count(rev int64, e *Effect) {
	b.meta.last = rev
	if e.Tombstone {
		b.deletes++
	} else {
		b.puts++
		b.bytes += uint64(len(e.Key) + len(e.Value))
	}
	switch live := (e.Tombstone || e.Version > 1) != e.Gap; {
	case live && e.Tombstone:
		b.changes = append(b.changes, liveChange{rev: rev, key: e.Key, delta: -1})
	case !live && !e.Tombstone:
		b.changes = append(b.changes, liveChange{rev: rev, key: e.Key, delta: 1})
	}
}

func (b *Batch) writeVersion(rev, sub int64, e *Effect) error {
	b.buf = appendVersionHeader(b.buf[:0], rev, sub, e, b.writer)
	value := e.Value
	if e.Tombstone {
		value = nil
	}
	if len(value) >= separatedBytes && !b.importing {
		b.store.valueCompression.put(value)
	}
	op := b.b.SetDeferred(len(e.Key)+1+suffixLen, len(b.buf)+len(value))
	appendVersionKey(op.Key[:0], e.Key, rev)
	copy(op.Value[copy(op.Value, b.buf):], value)
	return op.Finish()
}

func (b *Batch) writeIndexEntry(rev, sub int64, key []byte, tombstone bool) error {
	b.buf = appendIndexKey(b.buf[:0], rev, sub)
	op := b.b.SetDeferred(len(b.buf), 1+len(key))
	copy(op.Key, b.buf)
	op.Value[0] = 0
	if tombstone {
		op.Value[0] = indexTombstone
	}
	copy(op.Value[1:], key)
	return op.Finish()
}
