package mvcc

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
)

// Comparer orders the rows of a store by prefix, ascending, and then by revision, descending. A
// prefix without a revision sorts before all of its versions. The comparer's name is stored on
// disk.
//
// The last byte of a row key is either the terminator (if there is no revision) or the length of
// the suffix that follows the terminator. Any other byte string is treated as a prefix without a
// suffix. No input therefore makes a function of the comparer panic, and the order is total over
// all byte strings.
var Comparer = &pebble.Comparer{
	Name:                 "kvd.mvcc.v1",
	Split:                Split,
	Compare:              compareRows,
	Equal:                bytes.Equal,
	ComparePointSuffixes: compareSuffixes,
	CompareRangeSuffixes: compareSuffixes,
	AbbreviatedKey:       abbreviate,
	Separator:            separator,
	Successor:            successor,
	ImmediateSuccessor:   immediateSuccessor,
	FormatKey:            func(row []byte) fmt.Formatter { return rowFormatter(row) },
	ValidateKey:          validateRow,
}

// Split returns the length of the prefix of a row key, its terminator included.
func Split(row []byte) int {
	n := len(row)
	if n > suffixLen && row[n-1] == suffixLen && row[n-1-suffixLen] == terminator {
		return n - suffixLen
	}
	return n
}

func compareRows(a, b []byte) int {
	// Fast path: the revision can only be in the last suffixLen bytes of a row key. The bytes
	// before those almost always decide the order, so compare them without parsing the row keys.
	if n := min(len(a), len(b)) - suffixLen; n > 0 {
		if c := bytes.Compare(a[:n], b[:n]); c != 0 {
			return c
		}
	}
	an, bn := Split(a), Split(b)
	if c := bytes.Compare(a[:an], b[:bn]); c != 0 {
		return c
	}
	return compareSuffixes(a[an:], b[bn:])
}

// compareSuffixes puts the empty suffix first and then larger revisions before
// smaller ones.
func compareSuffixes(a, b []byte) int {
	if len(a) == 0 || len(b) == 0 {
		return cmp.Compare(len(a), len(b))
	}
	return bytes.Compare(b, a)
}

// abbreviate returns the first eight bytes of a row key, without its revision, as a number that
// Pebble uses for fast comparisons. The first byte is the same for nearly all rows of a store, but
// the other seven bytes tell rows apart.
func abbreviate(row []byte) uint64 {
	p := row[:Split(row)]
	if len(p) >= 8 {
		return binary.BigEndian.Uint64(p)
	}
	var v uint64
	for i := range 8 {
		v <<= 8
		if i < len(p) {
			v |= uint64(p[i])
		}
	}
	return v
}

// keyOf strips the revision and the terminator byte from a row key. ok is false if the row key has
// no terminator.
func keyOf(row []byte) (key []byte, ok bool) {
	n := Split(row)
	if n == 0 || row[n-1] != terminator {
		return nil, false
	}
	return row[:n-1], true
}

// separator implements pebble.Separator. Given row keys a < b, it appends to dst a short row key k
// with a <= k < b.
func separator(dst, a, b []byte) []byte {
	aKey, aOK := keyOf(a)
	bKey, bOK := keyOf(b)
	if !aOK || !bOK || len(aKey) == 0 || len(bKey) == 0 {
		return append(dst, a...)
	}
	n := len(dst)
	dst = pebble.DefaultComparer.Separator(dst, aKey, bKey)
	if bytes.Equal(dst[n:], aKey) {
		return append(dst[:n], a...)
	}
	// The shortened key is larger than aKey, so it sorts after every version of aKey. It therefore
	// needs only a terminator, and no revision.
	return append(dst, terminator)
}

// successor implements pebble.Successor. It appends to dst a short row key k with a <= k.
func successor(dst, a []byte) []byte {
	key, ok := keyOf(a)
	if !ok || len(key) == 0 {
		if len(a) == 0 {
			return append(dst, terminator)
		}
		return append(dst, a...)
	}
	n := len(dst)
	dst = pebble.DefaultComparer.Successor(dst, key)
	if bytes.Equal(dst[n:], key) {
		return append(dst[:n], a...)
	}
	return append(dst, terminator)
}

// immediateSuccessor appends to dst the smallest row key without a revision that sorts after the
// argument a. The argument has no revision either.
func immediateSuccessor(dst, a []byte) []byte {
	return append(append(dst, a...), terminator)
}

var errInvalidRow = errors.New("mvcc: not a row key")

// validateRow reports whether a row key is one that this package would build.
func validateRow(row []byte) error {
	// Accept an empty key, because Pebble may use one as the index separator of an empty block.
	if len(row) == 0 {
		return nil
	}
	if _, ok := keyOf(row); !ok {
		return fmt.Errorf("%w: %x", errInvalidRow, row)
	}
	return nil
}

// rowFormatter renders a row key for logs.
type rowFormatter []byte

// Format implements fmt.Formatter.
func (f rowFormatter) Format(s fmt.State, _ rune) {
	n := Split(f)
	key, ok := keyOf(f)
	if !ok {
		fmt.Fprintf(s, "malformed:%x", []byte(f))
		return
	}
	fmt.Fprint(s, strconv.Quote(string(key)))
	if n < len(f) {
		fmt.Fprintf(s, "@%d", binary.BigEndian.Uint64(f[n:]))
	}
}
