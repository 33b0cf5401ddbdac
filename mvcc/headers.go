package mvcc

import (
	"bytes"
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Header records
//
// A version's row begins with a header: its revisions, version and lease. A large row is stored in
// a blob file. A read that needs only the header should not have to open that file. So each put of
// a large value also copies the header to a local (unversioned) record for its key. Deleting the
// key removes the record.
//
// A record names the revision that it belongs to, and is used for that version only. A missing or
// outdated record therefore costs time, but never changes a result. For the same reason, earlier
// releases of kvd can use the store at any time. They keep the records, but do not read or update
// them.

// headerRecords is the name prefix of the local records that hold a copy of a large version's
// header (its revisions, version and lease). The encoded key follows the prefix.
const headerRecords = "header/"

func appendHeaderKey(dst, key []byte) []byte {
	dst = append(append(dst, localPrefix), headerRecords...)
	return append(append(dst, key...), terminator)
}

// headerBounds returns the lower and upper row keys between which the header records of a span are
// stored.
func headerBounds(span keyspace.Span) (lower, upper []byte) {
	return appendHeaderKey(nil, span.Start), appendHeaderKey(nil, span.End)
}

// updateHeader maintains a key's header record, which lets reads get the metadata of a large
// version without opening a blob file. A put of a large value writes the record, and a deletion
// removes it.
func (b *Batch) updateHeader(rev, sub int64, e *Effect) error {
	switch {
	case e.Tombstone && b.g.hasHeaders.Load():
		b.buf = appendHeaderKey(b.buf[:0], e.Key)
		return b.b.Delete(b.buf, nil)
	case e.Tombstone || len(e.Value) < separatedBytes:
		return nil
	}
	b.g.hasHeaders.Store(true)
	b.buf = appendHeaderKey(b.buf[:0], e.Key)
	n := len(b.buf)
	b.buf = appendVersionHeader(binary.AppendUvarint(b.buf, uint64(rev)), rev, sub, e, nil)
	return b.b.Set(b.buf[:n], b.buf[n:], nil)
}

// dropHeaders removes the header records of a span.
func (b *Batch) dropHeaders(span keyspace.Span) error {
	if !b.g.hasHeaders.Load() {
		return nil
	}
	lower, upper := headerBounds(span)
	return b.b.DeleteRange(lower, upper, nil)
}

// findHeaders sets g.hasHeaders to whether the database contains any header record.
func (g *generation) findHeaders() error {
	it, err := g.db.NewIter(scanOptions(headerBounds(keyspace.All())))
	if err != nil {
		return diskError("open iterator", err)
	}
	g.hasHeaders.Store(it.First())
	return diskError("look for header records", it.Close())
}

// inBlobFile reports whether the current row has a large value in a blob file, so that fetching it
// would need an additional read. A medium value does not count, because it has no header record.
func inBlobFile(it *pebble.Iterator) bool {
	v := it.LazyValue()
	return v.Fetcher != nil && v.Len() >= separatedBytes
}

// headerAt returns the version header (revisions, version and lease) from the header record at the
// iterator, or nil if the record does not belong to revision mod. A caller that needs no value can
// use the header instead of the version's row.
func headerAt(it *pebble.Iterator, mod int64) ([]byte, error) {
	record, err := it.ValueAndErr()
	if err != nil {
		return nil, diskError("read header record", err)
	}
	if rev, header, ok := uvarint(record, true); ok && rev == mod {
		return header, nil
	}
	return nil, nil
}

// headerScan looks up header records during a scan of a span, so that a scan that needs no values
// does not read blob files.
type headerScan struct {
	sn        *Snapshot
	span      keyspace.Span
	ascending bool
	// it is the iterator over the header records. It is opened at the scan's first large value.
	it  *pebble.Iterator
	row []byte
	// lookups counts the header records that this scan has looked up. A long ascending scan starts
	// to read ahead when the count reaches readAheadFrom.
	lookups int
}

// find returns the header of key's version at revision mod, or nil if that version has no header
// record.
func (h *headerScan) find(key []byte, mod int64) (header []byte, err error) {
	if h.it == nil {
		if h.it, err = h.sn.rows(scanOptions(headerBounds(h.span))); err != nil {
			return nil, err
		}
	}
	h.lookups++
	h.row = appendHeaderKey(h.row[:0], key)
	// In an ascending scan, the wanted header record usually follows the previous one, so try Next
	// before the more expensive seek.
	found := h.ascending && h.it.Valid() && h.it.Next() && bytes.Equal(h.it.Key(), h.row)
	if !found && (h.it.Error() != nil || !h.it.SeekGE(h.row) || !bytes.Equal(h.it.Key(), h.row)) {
		return nil, diskError("read header record", h.it.Error())
	}
	return headerAt(h.it, mod)
}

func (h *headerScan) close() {
	if h.it != nil {
		// The error can be ignored, because headerScan.find has already returned any iterator
		// error.
		_ = h.it.Close()
	}
}

// seekHeader is like seek, for a caller that needs no value. The returned row may omit the value.
func (sn *Snapshot) seekHeader(key []byte, rev int64) (row []byte, mod int64, err error) {
	if mod, err = sn.position(key, rev); mod == 0 || err != nil {
		return nil, 0, err
	}
	if !inBlobFile(sn.it) || !sn.g.hasHeaders.Load() {
		row, err = sn.it.ValueAndErr()
		return row, mod, diskError("read value", err)
	}
	sn.row = appendHeaderKey(sn.row[:0], key)
	if sn.it.SeekPrefixGE(sn.row) {
		if row, err = headerAt(sn.it, mod); row != nil || err != nil {
			return row, mod, err
		}
	}
	return sn.seek(key, rev)
}
