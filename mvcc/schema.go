package mvcc

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// Columns of a data block's keys.
const (
	// columnKey is the column that holds each row key without its terminator byte and revision.
	columnKey = iota
	// columnRevision holds each row's revision, or 0 if the row key has none. Among the rows with
	// the same prefix, only the first may have no revision, and the others are in descending
	// revision order.
	columnRevision
	columnCount
)

// keySchema stores row keys as two columns: prefix-compressed keys and integer revisions. A lookup
// then compares each key only once, and finds the revision by comparing integers. The schema's name
// is stored on disk.
var keySchema = colblk.KeySchema{
	Name: "kvd.mvcc.v1",
	ColumnTypes: []colblk.DataType{
		columnKey:      colblk.DataTypePrefixBytes,
		columnRevision: colblk.DataTypeUint,
	},
	NewKeyWriter: func() colblk.KeyWriter {
		w := &keyWriter{}
		w.keys.Init(16)
		w.revisions.Init()
		return w
	},
	InitKeySeekerMetadata: func(m *colblk.KeySeekerMetadata, d *colblk.DataBlockDecoder) {
		bd := d.BlockDecoder()
		s := (*keySeeker)(unsafe.Pointer(m))
		s.keys = bd.PrefixBytes(columnKey)
		s.revisions = bd.Uints(columnRevision)
		s.changed = d.PrefixChanged()
	},
	KeySeeker: func(m *colblk.KeySeekerMetadata) colblk.KeySeeker {
		return (*keySeeker)(unsafe.Pointer(m))
	},
}

// keyWriter splits row keys into the columns of a block that is being built.
type keyWriter struct {
	keys       colblk.PrefixBytesBuilder
	revisions  colblk.UintBuilder
	lastKeyLen int
	lastSuffix []byte
}

var _ colblk.KeyWriter = (*keyWriter)(nil)

func (w *keyWriter) Reset() {
	w.keys.Reset()
	w.revisions.Reset()
	w.lastKeyLen = 0
	w.lastSuffix = w.lastSuffix[:0]
}

// ComparePrev compares row with the last one written.
func (w *keyWriter) ComparePrev(row []byte) colblk.KeyComparison {
	n := Split(row)
	c := colblk.KeyComparison{PrefixLen: int32(n), UserKeyComparison: 1}
	if w.keys.Rows() == 0 {
		return c
	}
	last := w.keys.UnsafeGet(w.keys.Rows() - 1)
	common := commonPrefix(last, row[:n-1])
	switch {
	case common < len(last):
		c.UserKeyComparison = int32(cmp.Compare(row[common], last[common]))
	case row[common] == terminator:
		// The new row has the terminator byte at this offset. So does the previous row, although
		// its terminator is not stored in the block. Count that byte as common to both.
		common++
		if common == n {
			c.UserKeyComparison = int32(compareSuffixes(row[n:], w.lastSuffix))
		}
	}
	c.CommonPrefixLen = int32(common)
	return c
}

// WriteKey adds a row key to the block. This package built the key, so it has a terminator byte and
// at most one revision suffix.
func (w *keyWriter) WriteKey(i int, row []byte, prefixLen, shared int32) {
	key := row[:prefixLen-1]
	// Cap the length of the prefix that this key has in common with the previous key. Pebble's
	// value (shared) may include the previous key's terminator byte, which is not stored in the
	// block.
	w.keys.Put(key, min(int(shared), w.lastKeyLen))
	w.lastKeyLen = len(key)
	w.lastSuffix = append(w.lastSuffix[:0], row[prefixLen:]...)
	var rev uint64
	if len(w.lastSuffix) == suffixLen {
		rev = binary.BigEndian.Uint64(w.lastSuffix)
	}
	w.revisions.Set(i, rev)
}

func (w *keyWriter) MaterializeKey(dst []byte, i int) []byte {
	dst = append(append(dst, w.keys.UnsafeGet(i)...), terminator)
	return appendSuffix(dst, w.revisions.Get(i))
}

func (w *keyWriter) NumColumns() int                  { return columnCount }
func (w *keyWriter) DataType(col int) colblk.DataType { return keySchema.ColumnTypes[col] }
func (w *keyWriter) FinishHeader([]byte)              {}

func (w *keyWriter) Size(rows int, offset uint32) uint32 {
	return w.revisions.Size(rows, w.keys.Size(rows, offset))
}

func (w *keyWriter) Finish(col, rows int, offset uint32, buf []byte) uint32 {
	if col == columnKey {
		return w.keys.Finish(0, rows, offset, buf)
	}
	return w.revisions.Finish(0, rows, offset, buf)
}

func (w *keyWriter) WriteDebug(dst io.Writer, rows int) {
	fmt.Fprint(dst, "keys: ")
	w.keys.WriteDebug(dst, rows)
	fmt.Fprint(dst, "\nrevisions: ")
	w.revisions.WriteDebug(dst, rows)
	fmt.Fprintln(dst)
}

// keySeeker finds rows in a block. It is stored in memory that Go's garbage collector does not
// scan, so it may point only into the block itself.
type keySeeker struct {
	keys      colblk.PrefixBytes
	changed   colblk.Bitmap
	revisions colblk.UnsafeUints
}

var _ colblk.KeySeeker = (*keySeeker)(nil)

// The seeker must fit into the space that Pebble reserves for it.
const _ uint = colblk.KeySeekerMetadataSize - uint(unsafe.Sizeof(keySeeker{}))

// splitSeekKey splits a seek key into the key without its terminator, as it is stored, and the
// suffix.
func splitSeekKey(row []byte) (key, suffix []byte) {
	n := Split(row)
	key, suffix = row[:n], row[n:]
	if n > 0 && key[n-1] == terminator {
		key = key[:n-1]
	}
	return key, suffix
}

// IsLowerBound reports whether the given row key sorts at or before the first row of the block.
func (s *keySeeker) IsLowerBound(row, synthetic []byte) bool {
	key, suffix := splitSeekKey(row)
	if c := bytes.Compare(s.keys.UnsafeFirstSlice(), key); c != 0 {
		return c > 0
	}
	if len(suffix) == 0 {
		return true
	}
	if len(synthetic) > 0 {
		return compareSuffixes(synthetic, suffix) >= 0
	}
	first := s.revisions.At(0)
	return first != 0 && first <= binary.BigEndian.Uint64(suffix)
}

// SeekGE returns the first row at or after row.
func (s *keySeeker) SeekGE(row []byte, _ int, _ int8) (int, bool) {
	key, suffix := splitSeekKey(row)
	i, equal := s.keys.Search(key)
	if !equal || len(suffix) == 0 {
		return i, equal
	}
	rev := binary.BigEndian.Uint64(suffix)
	// Most seeks want the newest version, which comes first.
	if first := s.revisions.At(i); first != 0 && first <= rev {
		return i, true
	}
	// The key's first row has no revision, or is newer than rev. The following rows are in
	// descending revision order, so use a binary search.
	lo, hi := i+1, s.changed.SeekSetBitGE(i+1)
	for lo < hi {
		if m := int(uint(lo+hi) >> 1); s.revisions.At(m) <= rev {
			hi = m
		} else {
			lo = m + 1
		}
	}
	return lo, true
}

// MaterializeUserKey builds the row key of row i in the iterator's buffer.
func (s *keySeeker) MaterializeUserKey(it *colblk.PrefixBytesIter, prev, i int) []byte {
	row := s.materializePrefix(it, prev, i)
	return appendSuffix(row, s.revisions.At(i))
}

// MaterializeUserKeyWithSyntheticSuffix builds the key of row i, with the given suffix in place of
// the row's own revision.
func (s *keySeeker) MaterializeUserKeyWithSyntheticSuffix(it *colblk.PrefixBytesIter, suffix []byte, prev, i int) []byte {
	return append(s.materializePrefix(it, prev, i), suffix...)
}

// materializePrefix builds a row's prefix, with spare capacity for a suffix. Pebble sizes the
// buffer for the longest key in the block, so appending never reallocates it.
func (s *keySeeker) materializePrefix(it *colblk.PrefixBytesIter, prev, i int) []byte {
	if prev >= 0 && prev+1 == i {
		s.keys.SetNext(it)
	} else {
		s.keys.SetAt(it, i)
	}
	return append(it.Buf, terminator)
}

func appendSuffix(dst []byte, rev uint64) []byte {
	if rev == 0 {
		return dst
	}
	return append(binary.BigEndian.AppendUint64(dst, rev), suffixLen)
}

// commonPrefix returns the number of leading bytes that a and b share.
func commonPrefix(a, b []byte) int {
	n := min(len(a), len(b))
	i := 0
	for ; i+8 <= n; i += 8 {
		if x := binary.LittleEndian.Uint64(a[i:]) ^ binary.LittleEndian.Uint64(b[i:]); x != 0 {
			return i + bits.TrailingZeros64(x)/8
		}
	}
	for ; i < n && a[i] == b[i]; i++ {
	}
	return i
}
