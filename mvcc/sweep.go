package mvcc

import (
	"context"
	"encoding/binary"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// sweep is a pending cleanup of the revision index. It describes a key range that was removed from
// the store, for example after a split, and whose entries are still in the index.
type sweep struct {
	span keyspace.Span
	// upto is the store's last revision when the span was dropped. Index entries with higher
	// revisions are not removed.
	upto int64
	// drop is the sequence number of the span's removal from the store: the value of the counter
	// meta.drops just after the removal.
	drop uint64
}

// sweepList is a copy-on-write list of pending cleanups of the revision index. Each names a key
// range that was removed from the store, but still has entries in the index.
type sweepList struct{ p atomic.Pointer[[]sweep] }

// list returns the pending cleanups of the revision index. The caller may append to the result
// without affecting l.
func (l *sweepList) list() []sweep {
	if p := l.p.Load(); p != nil {
		return (*p)[:len(*p):len(*p)]
	}
	return nil
}

func (l *sweepList) set(s []sweep) {
	if len(s) == 0 {
		l.p.Store(nil)
		return
	}
	l.p.Store(&s)
}

const sweepFormat = 1

// appendSweeps appends the on-disk encoding of a list of pending revision index cleanups to dst.
func appendSweeps(dst []byte, list []sweep) []byte {
	dst = append(dst, sweepFormat)
	for _, w := range list {
		dst = binary.AppendUvarint(dst, uint64(w.upto))
		dst = binary.AppendUvarint(dst, w.drop)
		dst = appendSpan(dst, w.span)
	}
	return dst
}

// decodeSweeps is the inverse of appendSweeps. An empty b decodes to an empty list.
func decodeSweeps(b []byte) (list []sweep, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if b[0] != sweepFormat {
		return nil, false
	}
	b, ok = b[1:], true
	for len(b) > 0 {
		var w sweep
		w.upto, b, ok = uvarint(b, ok)
		var drop int64
		drop, b, ok = uvarint(b, ok)
		w.drop = uint64(drop)
		if w.span, b, ok = takeSpan(b, ok); !ok {
			return nil, false
		}
		list = append(list, w)
	}
	return list, ok
}

func (l *sweepList) load(b []byte) error {
	list, ok := decodeSweeps(b)
	if !ok {
		return corruptf("list of sweeps %x", b)
	}
	l.set(list)
	return nil
}

// sweepsOutside returns the pending revision index cleanups for a store that has just removed all
// keys outside the given span. list holds the store's earlier cleanups. upto is the store's last
// revision, and drop is the sequence number (meta.drops) of the removal.
func sweepsOutside(list []sweep, keep keyspace.Span, upto int64, drop uint64) []sweep {
	var all []sweep
	for _, w := range list {
		if w.span = w.span.Intersect(keep); !w.span.Empty() {
			all = append(all, w)
		}
	}
	whole := keyspace.All()
	for _, span := range []keyspace.Span{{Start: whole.Start, End: keep.Start}, {Start: keep.End, End: whole.End}} {
		if !span.Empty() {
			all = append(all, sweep{span: span.Clone(), upto: upto, drop: drop})
		}
	}
	return all
}

// Sweeping the revision index
//
// When a key range is removed from a store (dropped), its entries remain in the revision index.
// Likewise, the store that a split creates inherits the entries of the parent's other keys. A sweep
// is one pass over the index that removes the entries of all earlier drops.
//
// A sweep starts by deleting the entries individually. If there are many, as after a split, the
// deletes would fill many memtables and cause many compactions. The sweep then switches to a
// rewrite (a renewal): it copies the entries to keep into new tables, which atomically replace that
// part of the index.
//
//   - A renewal covers only revisions that were applied before it began. Only a shard merge
//     (Batch.Stage) can add entries at such revisions, and a merge cancels the sweep.
//   - Ingested tables are durable immediately, but memtables are not. All batches from before the
//     renewal are therefore flushed first. Otherwise a crash could undo the drop, and leave the key
//     range without some of its index entries.

const (
	// sweepFactor is how many revision index entries the index cleanup can check in the time that
	// garbage collection needs for one key. It converts a step's limit on keys into a limit on
	// index entries.
	sweepFactor = 8
	// A cleanup of the revision index begins by deleting obsolete entries one by one. It switches
	// to rewriting the index (a [renewal]) when both conditions hold:
	//   - It has deleted defaultRenewAfter entries, enough to justify a flush and new files.
	//   - It has deleted at least 1/renewShare of the entries that it has read.
	defaultRenewAfter = 4 << 10
	renewShare        = 8
)

// sweepPass is the state of one cleanup pass over the revision index. The pass deletes the entries
// of key ranges that were removed from the store.
type sweepPass struct {
	// drops is the sequence number (meta.drops) of the latest key range removal that this pass
	// cleans up after, or 0 if no pass is running.
	drops uint64
	// unswept is the number of shard merges (generation.unswept) that had begun when this cleanup
	// pass started. If another merge begins, the pass restarts.
	unswept uint64
	// at is the next row to read.
	at []byte
	// looked counts the index entries that were examined since the pass began or last rewrote a
	// part of the index. deleted counts how many of those entries were deleted.
	looked, deleted int
	renewal         *renewal
}

// renewal is a part of the revision index that is being rewritten into new tables.
type renewal struct {
	// from is the first row key of the index range that is being rewritten, and last is the range's
	// last revision.
	from []byte
	last int64
	// written is true once the tables for the rewritten part of the revision index are complete.
	written bool
	tables  *tableBuilder
}

// sweepIndex runs one step of the revision index cleanup, which deletes the entries of key ranges
// that were removed from the store.
func (sn *Snapshot) sweepIndex(ctx context.Context, l CollectLimits) (done bool, err error) {
	g := sn.g
	p := &g.sweepPass
	if p.drops != 0 && p.unswept != g.unswept.Load() {
		g.endPass()
	}
	defer func() {
		// After an error, a rewrite of the revision index cannot resume from its saved position
		// (p.at), because its new tables may already have rows beyond that position. Cancel the
		// whole cleanup.
		if err != nil && p.renewal != nil {
			g.endPass()
		}
	}()
	list := g.sweeps.list()
	if len(list) == 0 {
		return true, nil
	}
	if p.drops == 0 {
		*p = sweepPass{drops: sn.meta.drops, unswept: g.unswept.Load(), at: appendIndexStart(nil, 0)}
	}
	if p.renewal != nil && p.renewal.written {
		return false, g.replaceIndex()
	}
	var upto int64
	for _, w := range list {
		if w.drop <= p.drops {
			upto = max(upto, w.upto)
		}
	}
	if p.renewal != nil {
		upto = p.renewal.last
	}
	it, err := sn.rows(scanOptions(p.at, appendIndexStart(nil, upto+1)))
	if err != nil {
		return false, err
	}
	c := &collector{sn: sn, batch: g.db.NewBatch()}
	// Closing a batch or an iterator cannot fail in a way that matters here.
	defer func() { _ = c.batch.Close() }()
	defer func() { _ = it.Close() }()
	next, rows := []byte(nil), 0
	for valid := it.First(); valid; valid = it.Next() {
		if rows == sweepFactor*l.Rows || c.deletes >= l.Deletes {
			next = append(next, it.Key()...)
			break
		}
		if rows++; rows%checkEvery == 0 {
			if err := sn.proceed(ctx); err != nil {
				return false, err
			}
		}
		if err := c.sweepEntry(it, list, p); err != nil {
			return false, err
		}
	}
	if err := it.Error(); err != nil {
		return false, diskError("scan revision index", err)
	}
	switch {
	case next != nil:
		p.at = next
	case p.renewal != nil:
		p.renewal.written = true
		return false, p.renewal.tables.finish()
	default:
		return c.endSweep(p.drops)
	}
	if p.renewal != nil {
		return false, nil
	}
	if err := c.commit(); err != nil {
		return false, err
	}
	p.looked += rows
	p.deleted += c.deletes
	if p.deleted >= g.store.engine.renewAfter && p.deleted*renewShare >= p.looked {
		return false, g.beginRenewal(upto)
	}
	return false, nil
}

// sweepEntry handles the revision index entry at the iterator's position. An entry is obsolete if
// its key range was removed from the store. Normally sweepEntry deletes an obsolete entry. While
// the index is being rewritten (p.renewal is set), it instead copies each entry that is not
// obsolete to the new tables.
func (c *collector) sweepEntry(it *pebble.Iterator, list []sweep, p *sweepPass) error {
	e, err := readIndexEntry(it)
	if err != nil {
		return err
	}
	for _, w := range list {
		if w.drop > p.drops || e.rev > w.upto || !w.span.Contains(e.key) {
			continue
		}
		if p.renewal != nil {
			return nil
		}
		return c.delete(it.Key())
	}
	if p.renewal == nil {
		return nil
	}
	value, err := it.ValueAndErr()
	if err != nil {
		return diskError("read revision index", err)
	}
	return p.renewal.tables.add(it.Key(), value)
}

// beginRenewal switches the cleanup of the revision index from deleting entries to rewriting the
// index. The rewrite covers the entries from the current position up to at most revision upto.
func (g *generation) beginRenewal(upto int64) error {
	p := &g.sweepPass
	last := min(upto, g.published.Load().last)
	if rev, _, ok := decodeIndexKey(p.at); !ok || rev > last {
		return nil
	}
	tables, err := g.newTables()
	if err != nil {
		return err
	}
	g.sweepDurable.Store(g.writes.Load())
	p.renewal = &renewal{from: p.at, last: last, tables: tables}
	return nil
}

// flushDrops flushes the batches that were committed before the current rewrite of the revision
// index began. They must be durable before the rewritten tables replace the old index
// (replaceIndex).
func (g *generation) flushDrops() error {
	if g.flushed.Load() >= g.sweepDurable.Load() {
		return nil
	}
	return g.store.flush(g)
}

// replaceIndex atomically replaces a range of the revision index with rewritten tables. Those
// tables omit the entries of key ranges that were removed from the store.
func (g *generation) replaceIndex() error {
	if g.flushed.Load() < g.sweepDurable.Load() {
		// The batches that were committed before the index rewrite began are not durable yet, so
		// the index must not be replaced now. The next call of Collect flushes them (flushDrops)
		// and tries again.
		return nil
	}
	p := &g.sweepPass
	r := p.renewal
	part := pebble.KeyRange{Start: r.from, End: appendIndexStart(nil, r.last+1)}
	_, err := g.db.IngestAndExcise(context.Background(), r.tables.paths, nil, nil, part)
	if err != nil {
		return diskError("renew revision index", err)
	}
	p.at, p.looked, p.deleted = part.End, 0, 0
	return g.endRenewal()
}

// endRenewal ends the current rewrite of the revision index, if any, and removes its temporary
// files.
func (g *generation) endRenewal() error {
	r := g.sweepPass.renewal
	g.sweepPass.renewal = nil
	if r == nil {
		return nil
	}
	// Ignore the error, because an unfinished table is not used.
	_ = r.tables.finish()
	return diskError("remove directory", g.store.engine.fs.RemoveAll(r.tables.dir))
}

// endPass cancels the running cleanup of the revision index, if any. The next pass starts from the
// beginning of the index.
func (g *generation) endPass() {
	// Ignore the error. Files that cannot be removed now are removed before the next rewrite of the
	// index, or when the store is opened.
	_ = g.endRenewal()
	g.sweepPass = sweepPass{}
}

// endSweep finishes a cleanup pass over the revision index. It commits the last deletes, and takes
// the key ranges that the pass has cleaned up off the list of pending cleanups.
func (c *collector) endSweep(drops uint64) (done bool, err error) {
	g := c.sn.g
	g.sweepChange.Lock()
	defer g.sweepChange.Unlock()
	var rest []sweep
	for _, w := range g.sweeps.list() {
		if w.drop > drops {
			rest = append(rest, w)
		}
	}
	if err := c.batch.Set(sweepKey, appendSweeps(nil, rest), nil); err != nil {
		return false, diskError("write sweeps", err)
	}
	if err := c.commit(); err != nil {
		return false, err
	}
	g.garbage.drops.Add(1)
	g.sweeps.set(rest)
	g.sweepPass = sweepPass{}
	return len(rest) == 0, nil
}
