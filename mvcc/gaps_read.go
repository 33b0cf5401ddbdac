package mvcc

import (
	"context"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// longRunRows is the number of rows after which a scan records an unfinished run of deleted
	// keys. At the end of a long scan, the counters may no longer know what was created meanwhile.
	longRunRows = 4096
	// measuredKeys is the number of keys for which a scan asks its iterator how many rows it has
	// stepped over. That reveals the rows that garbage collection has deleted but Pebble still
	// holds. For later keys, the scan counts only tombstones, which is cheaper. It must be less
	// than readAheadFrom, when the iterator passes to another goroutine.
	measuredKeys = 8
)

// walkLive is like [Snapshot.walk], but may omit tombstones. It skips the known gaps (gaps.go), and
// records the gaps that it finds.
func (sn *Snapshot) walkLive(ctx context.Context, span keyspace.Span, rev int64, desc, noValues bool, fn visitVersion) error {
	span = span.Intersect(keyspace.All())
	if err := sn.readable(rev); err != nil || span.Empty() {
		return err
	}
	f := &gapFinder{sn: sn, span: span, rev: sn.upTo(rev), desc: desc, fn: fn}
	f.live = f.buf[:0]
	gaps := sn.g.counters.loadGaps()
	i, j := gaps.overlapping(span)
	for n := range j - i {
		g := gaps[i+n]
		if desc {
			g = gaps[j-1-n]
		}
		skip := g.at(f.rev, sn.meta.drops).Intersect(span)
		if skip.Empty() {
			continue
		}
		if invariants {
			_ = sn.walk(ctx, skip, rev, false, true, func(_ []byte, _ int64, row []byte) (bool, error) {
				assert(isTombstone(row), "live key in a gap")
				return true, nil
			})
		}
		before := span
		if desc {
			before.Start, span.End = skip.End, skip.Start
		} else {
			before.End, span.Start = skip.Start, skip.End
		}
		if err := sn.walkWith(ctx, before, rev, desc, noValues, f.visit, f); err != nil || f.stopped {
			return err
		}
		f.rows += seekRows
	}
	if err := sn.walkWith(ctx, span, rev, desc, noValues, f.visit, f); err != nil || f.stopped {
		return err
	}
	f.endRun(nil)
	return nil
}

// gapFinder passes the versions of a scan to fn, and records the long runs between live keys.
type gapFinder struct {
	sn   *Snapshot
	span keyspace.Span
	rev  int64
	desc bool
	fn   visitVersion
	// stopped is set once fn has ended the scan.
	stopped bool
	// live is the last live key, and is empty before the first one. rows is the cost of the scan
	// since then.
	live []byte
	buf  [96]byte
	rows int
	// it is the scan's current iterator, which has returned the given number of keys. steps is the
	// number of its steps that have been accounted for.
	it          *pebble.Iterator
	keys, steps int
}

// begin is called with each iterator that the scan opens.
func (f *gapFinder) begin(it *pebble.Iterator) { f.it, f.keys, f.steps = it, 0, 0 }

// advanced is called when the iterator has reached the next key, or its end.
func (f *gapFinder) advanced() {
	if f.keys++; f.keys > measuredKeys {
		f.rows++
		return
	}
	steps := iteratorSteps(f.it)
	f.rows, f.steps = f.rows+steps-f.steps, steps
}

func (f *gapFinder) visit(key []byte, mod int64, row []byte) (bool, error) {
	f.advanced()
	if !isTombstone(row) {
		f.endRun(key)
		f.live = append(f.live[:0], key...)
	} else if f.rows >= longRunRows {
		f.endRun(key)
	}
	more, err := f.fn(key, mod, row)
	f.stopped = !more
	return more, err
}

// endRun records the range between the last live key and key as a gap, if it was expensive to scan.
// A nil key stands for the end of the scanned span.
func (f *gapFinder) endRun(key []byte) {
	rows := f.rows
	if f.rows = 0; rows < minGapRows {
		return
	}
	span, below, above := f.span, f.live, key
	if f.desc {
		below, above = above, below
	}
	if len(below) > 0 {
		span.Start = keyspace.Key(below).End
	}
	if len(above) > 0 {
		span.End = above
	}
	f.sn.g.counters.addGap(gap{span: span, from: f.rev, drops: f.sn.meta.drops, rows: rows})
}
