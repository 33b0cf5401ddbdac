package archive

import (
	"bytes"
	"context"
	"math"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// SourceCompaction returns the newest compaction revision that the source has recorded, but at most
// w.Revision. If that is unknown, because an older release wrote the end of the backup or the end
// cannot be read, it returns w.Revision and false.
func (w *Wanted) SourceCompaction(ctx context.Context) (revision int64, known bool) {
	for _, l := range slices.Backward(w.Catalog.inOrder()) {
		read := false
		err := readLog(ctx, w.From, w.Catalog.Timeline, l, func(f *kvdpb.ArchiveFrame) error {
			read, revision = true, max(revision, f.GetEnd().GetCompactRevision())
			return nil
		})
		if err != nil {
			return w.Revision, false
		}
		if read { // otherwise it is a heartbeat that has been replaced
			break
		}
	}
	if revision == 0 {
		return w.Revision, false
	}
	return min(revision, w.Revision), true
}

// CompactedAt returns a Replay without the versions that a compaction at the given revision
// discards. It reads the log files once to find them, and keeps an entry in memory for each key of
// the base snapshot or the result that the log files change.
func (r *Replay) CompactedAt(ctx context.Context, revision int64) (*Replay, error) {
	revision = min(revision, r.wanted.Revision)
	if r.Compacted >= revision || revision <= 1 {
		return r, nil
	}
	c := &current{at: revision, partial: revision < r.wanted.Revision, changes: etcdfile.NewKeyMap[change](), keyOrder: r.KeyOrder}
	if !r.KeyOrder {
		if err := r.ReadBase(ctx, c.record); err != nil {
			return nil, err
		}
	}
	state, err := r.ReadLog(ctx, c.record)
	if err != nil {
		return nil, err
	}
	c.hashAt = state.SourceHash.GetRevision()
	compacted := *r
	compacted.Compacted, compacted.current = revision, c
	return &compacted, nil
}

// current selects the rows that are current at the compaction revision, and all later ones. A nil
// *current selects all. CompactedAt first passes the rows to record, which notes each key's newest
// version. Each later pass over the rows calls restart, and then passes them to filter.
//
// The source's hash is usually of an earlier revision, which the restored cluster cannot compute
// without history. So current computes it from the rows that pass by.
type current struct {
	// at is the compaction revision. partial is set if it precedes the restored revision.
	at      int64
	partial bool
	// changes describes the rows that come in revision order. Those are the rows of the log files,
	// and also those of the base snapshot unless keyOrder is set.
	changes  *etcdfile.KeyMap[change]
	keyOrder bool
	// hashAt is the revision of the source's hash.
	hashAt int64

	// The remaining fields describe one pass. sum is the hash of the state at hashAt, and sums has
	// the terms that a later row can replace.
	sum  uint32
	sums *etcdfile.KeyMap[uint32]
	// read and selected count the bytes of all rows and of the selected ones.
	read, selected int64
}

// change describes the rows of one key.
type change struct {
	// first is the revision that replaces the key's version in the base snapshot, or notInBase.
	// last is the revision of the key's current version, or 0 if it is deleted.
	first, last int64
}

const notInBase = math.MaxInt64

// record notes a row that comes in revision order.
func (c *current) record(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	if rev.Main > c.at {
		return nil
	}
	ch, known := c.changes.Get(kv.Key)
	if !known {
		ch.first = notInBase
		created := !rev.Tombstone && kv.Version == 1
		if c.keyOrder && !created {
			ch.first = rev.Main
		}
	}
	switch {
	case !rev.Tombstone:
		ch.last = rev.Main
	case ch.first == notInBase:
		c.changes.Delete(kv.Key) // short-lived keys take no memory
		return nil
	default:
		ch.last = 0
	}
	c.changes.Set(kv.Key, ch)
	return nil
}

// restart begins a pass.
func (c *current) restart() {
	if c != nil {
		c.sum, c.sums, c.read, c.selected = 0, etcdfile.NewKeyMap[uint32](), 0, 0
	}
}

// filter returns a function that passes the current rows to row. With keyOrder, each key's newest
// version must come first.
func (c *current) filter(keyOrder bool, row rowFunc) rowFunc {
	if c == nil {
		return row
	}
	isNewest := c.visitInRevisionOrder
	if keyOrder {
		isNewest = c.keyOrderVisitor()
	}
	return func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		size := int64(len(kv.Key) + len(kv.Value))
		c.read += size
		if rev.Main <= c.at {
			live := isNewest(rev, kv) && !rev.Tombstone
			// A watch may start at the compaction revision, and needs its deletions.
			watchable := rev.Tombstone && rev.Main == c.at && c.partial
			if !live && !watchable {
				return nil
			}
		}
		c.selected += size
		return row(rev, kv)
	}
}

// visitInRevisionOrder adds a row to the hash, in place of the key's previous version. It reports
// whether the row is the key's newest version at the compaction revision.
func (c *current) visitInRevisionOrder(rev etcdfile.Revision, kv *etcdfile.KeyValue) (newest bool) {
	if rev.Main <= c.hashAt {
		old, _ := c.sums.Get(kv.Key)
		sum := stateSum(rev, kv)
		c.sum += sum - old
		if sum == 0 {
			c.sums.Delete(kv.Key)
		} else {
			c.sums.Set(kv.Key, sum)
		}
	}
	ch, _ := c.changes.Get(kv.Key)
	return ch.last == rev.Main
}

// keyOrderVisitor returns the equivalent of visitInRevisionOrder for a base snapshot in key order.
// It hashes a key's newest version up to hashAt, unless the log files have replaced it by then.
func (c *current) keyOrderVisitor() func(etcdfile.Revision, *etcdfile.KeyValue) (newest bool) {
	var key []byte
	hashed := false
	return func(rev etcdfile.Revision, kv *etcdfile.KeyValue) bool {
		newestInBase := !bytes.Equal(key, kv.Key)
		if newestInBase {
			key, hashed = append(key[:0], kv.Key...), false
		}
		ch, changed := c.changes.Get(kv.Key)
		replaced := changed && ch.first <= c.hashAt
		if !hashed && !replaced && rev.Main <= c.hashAt {
			c.sum += stateSum(rev, kv)
			hashed = true
		}
		return newestInBase && !changed
	}
}

// stateSum returns a row's term in the hash of a state.
func stateSum(rev etcdfile.Revision, kv *etcdfile.KeyValue) uint32 {
	if rev.Tombstone {
		return 0
	}
	return mvcc.StateSum(&mvcc.Version{
		Key: keyspace.User(kv.Key), Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
	})
}
