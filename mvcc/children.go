package mvcc

import (
	"bytes"
	"context"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// childrenRows and childrenBytes limit how much one call of Children reads. At either limit, it
	// returns fewer children than requested, or less exact counts.
	childrenRows  = 256 << 10
	childrenBytes = 64 << 20
	// A child (a key prefix that is listed like a directory) is read completely if it fits in
	// childBytes and in its row budget. That budget is between minChildRows and maxChildRows, and
	// shrinks as more children are requested.
	maxChildRows = 512
	minChildRows = 32
	childBytes   = 256 << 10
	// childSampleRows is the number of rows in one sample. Samples are used to estimate the size of
	// a key prefix that is too large to read completely.
	childSampleRows = 32
)

// ChildQuery selects the children of a prefix.
type ChildQuery struct {
	// Span is the range to list. All of its keys begin with Prefix. Span and Prefix use the key
	// encoding of package keyspace.
	Span   keyspace.Span
	Prefix []byte
	// Separator is the path separator, such as "/". It must not be empty.
	Separator []byte
	// Rev is the revision to read at; 0 is the newest.
	Rev int64
	// Limit is how many children to return at most. It must be positive.
	Limit int
}

// Child is one entry of a listing: a single key, or all keys with a common prefix, like a
// directory.
type Child struct {
	// Name is either a whole key or a prefix that ends with the separator. It uses the key encoding
	// of package keyspace.
	Name []byte
	// Head and ValueBytes describe the key that equals Name. Head.Exists is false if there is no
	// such key.
	Head       Head
	ValueBytes int64
	// Keys is the number of live keys. It is a lower bound unless KeysExact is set.
	Keys      int64
	KeysExact bool
	// Bytes is the size of keys and values, estimated unless BytesExact.
	Bytes      int64
	BytesExact bool
}

// Children lists the keys under a prefix like a directory. It reads a limited number of rows under
// each child and skips the rest, so its cost does not depend on the number of keys. The result
// covers all keys before end.
func (sn *Snapshot) Children(ctx context.Context, q ChildQuery) (children []Child, end []byte, err error) {
	l := childLister{sn: sn, q: q, rows: childrenRows, bytes: childrenBytes}
	at := q.Span.Start
	for bytes.Compare(at, q.Span.End) < 0 && !l.full() {
		if at, err = l.walk(ctx, at); err != nil {
			return nil, nil, err
		}
	}
	return l.found, at, nil
}

// ChildName returns the name of the child that a key belongs to. rest is the key without the
// prefix. A leading separator does not end the name, so "/a/b" has the name "/a/". inner is true if
// the name ends with a separator, and so stands for all keys that begin with it.
func ChildName(rest, separator []byte) (name []byte, inner bool) {
	skip := 0
	if bytes.HasPrefix(rest, separator) {
		skip = len(separator)
	}
	if i := bytes.Index(rest[skip:], separator); i >= 0 {
		return rest[:skip+i+len(separator)], true
	}
	return rest, false
}

// childLister holds the state of one call of Children.
type childLister struct {
	sn *Snapshot
	q  ChildQuery
	// rows and bytes are the remaining read budget.
	rows, bytes int
	found       []Child
}

func (l *childLister) full() bool {
	return len(l.found) >= l.q.Limit || l.rows <= 0 || l.bytes <= 0
}

// walk adds entries to the listing, starting at the given key. It stops when the listing is full,
// or at a prefix that has too many keys to read completely. It returns the key at which to resume.
func (l *childLister) walk(ctx context.Context, from []byte) (next []byte, err error) {
	next = l.q.Span.End
	// The variable open is the listing entry for the key prefix that is being read, or nil. rows
	// and size are the rows and bytes read under that prefix so far. The variable enough is the
	// limit on those rows.
	var open *Child
	rows, size, enough := 0, 0, 0
	settle := func() {
		if open != nil && open.Keys > 0 {
			open.KeysExact, open.BytesExact = true, true
			l.found = append(l.found, *open)
		}
		open = nil
	}
	err = l.sn.versions(ctx, keyspace.Span{Start: from, End: l.q.Span.End}, l.q.Rev, false, func(key []byte, mod int64, row []byte) (bool, error) {
		if open != nil && !bytes.HasPrefix(key, open.Name) {
			settle()
		}
		if open == nil && l.full() {
			next = bytes.Clone(key)
			return false, nil
		}
		l.rows--
		l.bytes -= len(row)
		if open == nil {
			name, inner := ChildName(key[len(l.q.Prefix):], l.q.Separator)
			if !inner {
				return true, l.leaf(key, mod, row)
			}
			open = &Child{Name: bytes.Clone(key[:len(l.q.Prefix)+len(name)])}
			rows, size, enough = 0, 0, l.share()
		}
		rows++
		size += len(row)
		if !isTombstone(row) {
			v, ok := decodeVersion(row, mod)
			if !ok {
				return false, corruptVersion(key, mod)
			}
			open.Keys++
			open.Bytes += int64(len(key) - 1 + len(v.value))
			if bytes.Equal(key, open.Name) {
				open.describe(v, mod)
			}
		}
		if rows < enough && size < childBytes && l.rows > 0 && l.bytes > 0 {
			return true, nil
		}
		whole := keyspace.Below(open.Name)
		n, exact, err := l.count(ctx, whole.Intersect(l.q.Span))
		if err != nil {
			return false, err
		}
		if open.Keys == 0 && n == 0 && !exact && l.rows > 0 && l.bytes > 0 {
			// All rows under this prefix so far were tombstones, and the key counters cannot tell
			// whether live keys follow. Double the row limit and keep reading.
			enough *= 2
			return true, nil
		}
		if n > open.Keys {
			each := float64(open.Bytes) / float64(max(open.Keys, 1))
			if open.Bytes, err = l.estimateBytes(ctx, whole.Intersect(l.q.Span), n, each, enough/childSampleRows); err != nil {
				return false, err
			}
			open.Keys = n
		}
		open.KeysExact = exact
		if open.Keys > 0 || !exact {
			l.found = append(l.found, *open)
		}
		next, open = whole.End, nil
		if bytes.Compare(next, l.q.Span.End) > 0 {
			next = l.q.Span.End
		}
		return false, nil
	})
	settle()
	return next, err
}

// leaf lists a key that has no children.
func (l *childLister) leaf(key []byte, mod int64, row []byte) error {
	v, ok := decodeVersion(row, mod)
	switch {
	case !ok:
		return corruptVersion(key, mod)
	case v.tombstone:
		return nil
	}
	c := Child{Name: bytes.Clone(key), Keys: 1, KeysExact: true, Bytes: int64(len(key) - 1 + len(v.value)), BytesExact: true}
	c.describe(v, mod)
	l.found = append(l.found, c)
	return nil
}

func (c *Child) describe(v version, mod int64) {
	c.Head = Head{Create: v.create, Mod: mod, Version: v.version, Lease: v.lease, Exists: true}
	c.ValueBytes = int64(len(v.value))
}

// share returns how many rows may be read for the next entry of the listing. Half of the remaining
// row budget is divided among the entries that are still to be listed.
func (l *childLister) share() int {
	return min(max(l.rows/2/(l.q.Limit-len(l.found)), minChildRows), maxChildRows)
}

// count counts the keys of a span within the remaining row budget, and charges the budget.
func (l *childLister) count(ctx context.Context, span keyspace.Span) (n int64, exact bool, err error) {
	n, exact, read, err := l.sn.countWithin(ctx, span, l.q.Rev, l.rows)
	l.rows -= read
	return n, exact, err
}

// estimateBytes estimates the total size of the n keys in span and their values. The argument each
// is the average size of the span's first keys. Those keys may not be typical, so estimateBytes
// also takes samples across the span. The argument places is the number of samples.
func (l *childLister) estimateBytes(ctx context.Context, span keyspace.Span, n int64, each float64, places int) (int64, error) {
	keys, size := 1.0, each
	for _, p := range l.sn.g.counters.surveyParts(span, max(places, 1)) {
		rows, live, found := 0, 0, 0
		err := l.sn.versions(ctx, p.span, l.q.Rev, false, func(key []byte, mod int64, row []byte) (bool, error) {
			l.rows--
			l.bytes -= len(row)
			rows++
			if !isTombstone(row) {
				v, ok := decodeVersion(row, mod)
				if !ok {
					return false, corruptVersion(key, mod)
				}
				live++
				found += len(key) - 1 + len(v.value)
			}
			return rows < childSampleRows, nil
		})
		if err != nil {
			return 0, err
		}
		if live > 0 {
			weight := float64(max(p.n, 1)) // p.n is 0 if the keys of this subrange have not been counted
			keys += weight
			size += weight * float64(found) / float64(live)
		}
	}
	return int64(size/keys*float64(n) + 0.5), nil
}

// countWithin is like Count, but stops after reading about the given number of rows. If exact is
// false, n is a lower bound. It saves the counts of newly scanned ranges in the store's key
// counters.
func (sn *Snapshot) countWithin(ctx context.Context, span keyspace.Span, rev int64, rows int) (n int64, exact bool, read int, err error) {
	at := sn.meta.last
	if rev > 0 && rev < at {
		at = rev
	}
	n, rest, ok := sn.g.counters.tally(span, at, sn.meta.drops)
	if !ok {
		return 0, false, 0, nil
	}
	exact = true
	for _, p := range rest {
		switch {
		case read >= rows || p.known && p.n > 4*bucketMax:
			exact = false
		case p.known:
			k, err := sn.countPiece(ctx, sn.g.counters, p, at)
			if err != nil {
				return 0, false, read, err
			}
			n += k
			read += int(p.n)
		default:
			cuts, end, k, err := sn.readCuts(ctx, p.span, nil, int64(min(rows-read, refineKeys)), at)
			if err != nil {
				return 0, false, read, err
			}
			sn.g.counters.install(p, keyspace.Span{Start: p.span.Start, End: end}, cuts, at, sn.meta.drops)
			n += k
			read += int(k)
			exact = exact && bytes.Equal(end, p.span.End)
		}
	}
	return n, exact, read, nil
}
