package mvcc

import (
	"encoding/binary"
	"sync/atomic"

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
