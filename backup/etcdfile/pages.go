package etcdfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
)

var (
	// ErrCorrupt means that a snapshot file has invalid content.
	ErrCorrupt = errors.New("corrupt snapshot file")
	// ErrNotSnapshot means that a file is not a bbolt database with etcd's schema.
	ErrNotSnapshot = errors.New("not a snapshot of etcd v3 or kvd")
)

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

// The constants of bbolt's file format, version 2. bbolt stores numbers in the byte order of the
// machine that wrote the file, and etcd supports only little-endian machines.
const (
	boltMagic   = 0xED0CDAED
	boltVersion = 2

	pageHeaderLen    = 16
	branchElementLen = 16
	leafElementLen   = 16
	bucketHeaderLen  = 16
	metaLen          = 64
	metaSumOffset    = 56

	flagBranch = 0x01
	flagLeaf   = 0x02

	flagBucket = 0x01

	minPageSize = 512
	maxPageSize = 1 << 20
	// maxPageBytes limits the size of a page, including its overflow pages. Valid pages are
	// smaller: a row cannot exceed a gRPC message, and bbolt splits a large page after a few rows.
	maxPageBytes = 1 << 30
	// maxDepth exceeds the depth of any valid tree, whose branches have at least two children.
	maxDepth = 48
)

// pages reads the pages of one bbolt file.
type pages struct {
	r    io.ReaderAt
	size int64
	// pageSize is the page size in bytes, and count is the number of pages. Both are read from
	// bbolt's active meta page.
	pageSize int64
	count    uint64
	root     uint64
	// seen has one bit for each page read since the last call to resetVisited. A walk that reaches
	// a page twice has found corruption.
	seen []uint64
}

// openPages finds the active meta page. size is the database's size without the checksum.
func openPages(r io.ReaderAt, size int64) (*pages, error) {
	p := &pages{r: r, size: size}
	m, err := p.findMeta()
	if err != nil {
		return nil, err
	}
	p.pageSize = int64(binary.LittleEndian.Uint32(m[8:]))
	p.root = binary.LittleEndian.Uint64(m[16:])
	p.count = binary.LittleEndian.Uint64(m[40:])
	switch {
	case p.count > uint64(size/p.pageSize):
		return nil, corruptf("truncated: %d pages of %d bytes do not fit into %d bytes", p.count, p.pageSize, size)
	case p.root >= p.count:
		return nil, corruptf("root page %d of %d", p.root, p.count)
	}
	p.seen = make([]uint64, p.count/64+1)
	return p, nil
}

// resetVisited clears the set of visited pages before a new walk.
func (p *pages) resetVisited() { clear(p.seen) }

// findMeta returns the valid meta page with the larger transaction id.
func (p *pages) findMeta() ([]byte, error) {
	var best []byte
	var bestTx uint64
	anyMagic := false
	var lastErr error
	try := func(at int64) bool {
		b := make([]byte, pageHeaderLen+metaLen)
		if at+int64(len(b)) > p.size {
			return false
		}
		if _, err := p.r.ReadAt(b, at); err != nil {
			lastErr = fmt.Errorf("read snapshot file: %w", err)
			return false
		}
		m := b[pageHeaderLen:]
		if binary.LittleEndian.Uint32(m) != boltMagic {
			return false
		}
		anyMagic = true
		size := binary.LittleEndian.Uint32(m[8:])
		sum := fnv.New64a()
		// Writing to a hash cannot fail.
		_, _ = sum.Write(m[:metaSumOffset])
		switch {
		case binary.LittleEndian.Uint32(m[4:]) != boltVersion:
			lastErr = fmt.Errorf("%w: database of version %d", ErrNotSnapshot, binary.LittleEndian.Uint32(m[4:]))
			return false
		case sum.Sum64() != binary.LittleEndian.Uint64(m[metaSumOffset:]):
			lastErr = corruptf("checksum of a meta page")
			return false
		case size < minPageSize || size > maxPageSize || size&(size-1) != 0:
			lastErr = corruptf("page size %d", size)
			return false
		}
		if tx := binary.LittleEndian.Uint64(m[48:]); best == nil || tx > bestTx {
			best, bestTx = m, tx
		}
		return true
	}
	if try(0) {
		try(int64(binary.LittleEndian.Uint32(best[8:])))
	} else {
		// The second meta page's offset is the page size, which is not known yet. Try each size.
		for at := int64(minPageSize); at <= maxPageSize; at *= 2 {
			if try(at) && int64(binary.LittleEndian.Uint32(best[8:])) == at {
				break
			}
		}
	}
	switch {
	case best != nil:
		return best, nil
	case lastErr != nil:
		return nil, lastErr
	case !anyMagic:
		return nil, fmt.Errorf("%w: unrecognized file header (etcd v2 backups and logs are not supported)", ErrNotSnapshot)
	}
	return nil, corruptf("no valid meta page")
}

// page is one bbolt page, including its overflow pages.
type page struct {
	b     []byte
	leaf  bool
	count int
}

// read reads the page with the given ID, into buffer if that is large enough. It reports corruption
// if the current walk has already visited the page.
func (p *pages) read(id uint64, buffer []byte) (page, error) {
	if id < 2 || id >= p.count {
		return page{}, corruptf("page %d of %d", id, p.count)
	}
	// Neighboring pages tend to have the same size, so one read usually includes the overflow.
	at := int64(id) * p.pageSize
	guess := min(max(int64(len(buffer)), p.pageSize), p.size-at)
	head := slices.Grow(buffer[:0], int(guess))[:guess]
	if _, err := p.r.ReadAt(head, at); err != nil {
		return page{}, fmt.Errorf("read snapshot file: page %d: %w", id, err)
	}
	overflow := uint64(binary.LittleEndian.Uint32(head[12:]))
	if got := binary.LittleEndian.Uint64(head); got != id {
		return page{}, corruptf("page %d has ID %d in its header", id, got)
	}
	if overflow >= p.count-id {
		return page{}, corruptf("page %d has %d overflow pages, but the file has %d pages", id, overflow, p.count)
	}
	for i := id; i <= id+overflow; i++ {
		if p.seen[i/64]&(1<<(i%64)) != 0 {
			return page{}, corruptf("page %d is used twice", i)
		}
		p.seen[i/64] |= 1 << (i % 64)
	}
	size := int64(overflow+1) * p.pageSize
	if size > maxPageBytes {
		return page{}, corruptf("page %d has %d bytes", id, size)
	}
	b := slices.Grow(head, int(max(size-guess, 0)))[:size]
	if _, err := p.r.ReadAt(b[min(guess, size):], at+guess); err != nil {
		return page{}, fmt.Errorf("read snapshot file: page %d: %w", id, err)
	}
	return parsePage(b, id)
}

// parsePage parses and validates a page's header.
func parsePage(b []byte, id uint64) (page, error) {
	q := page{b: b, count: int(binary.LittleEndian.Uint16(b[10:]))}
	switch flags := binary.LittleEndian.Uint16(b[8:]); flags {
	case flagLeaf:
		q.leaf = true
	case flagBranch:
	default:
		return q, corruptf("page %d is of kind %x", id, flags)
	}
	if pageHeaderLen+q.count*leafElementLen > len(b) {
		return q, corruptf("page %d with %d rows", id, q.count)
	}
	if !q.leaf && q.count == 0 {
		return q, corruptf("page %d is an empty branch", id)
	}
	return q, nil
}

// child returns the page ID and first key of child i of a branch.
func (q page) child(i int) (id uint64, key []byte, err error) {
	at := pageHeaderLen + i*branchElementLen
	e := q.b[at : at+branchElementLen]
	key, err = q.slice(at, binary.LittleEndian.Uint32(e), binary.LittleEndian.Uint32(e[4:]))
	return binary.LittleEndian.Uint64(e[8:]), key, err
}

// row returns element i of a leaf.
func (q page) row(i int) (key, value []byte, bucket bool, err error) {
	at := pageHeaderLen + i*leafElementLen
	e := q.b[at : at+leafElementLen]
	flags, pos := binary.LittleEndian.Uint32(e), binary.LittleEndian.Uint32(e[4:])
	ksize, vsize := binary.LittleEndian.Uint32(e[8:]), binary.LittleEndian.Uint32(e[12:])
	if flags&^flagBucket != 0 {
		return nil, nil, false, corruptf("row of kind %x", flags)
	}
	if key, err = q.slice(at, pos, ksize); err != nil {
		return nil, nil, false, err
	}
	// The value starts right after the key, at offset pos+ksize from the element's header. Check
	// that this offset does not exceed the page's size.
	if uint64(pos)+uint64(ksize) > uint64(len(q.b)) {
		return nil, nil, false, corruptf("row outside of its page")
	}
	value, err = q.slice(at, pos+ksize, vsize)
	return key, value, flags&flagBucket != 0, err
}

// slice returns the n bytes at offset at+pos of the page, or an error if they are out of bounds. at
// is the offset of an element's header.
func (q page) slice(at int, pos, n uint32) ([]byte, error) {
	from := uint64(at) + uint64(pos)
	to := from + uint64(n)
	if to > uint64(len(q.b)) {
		return nil, corruptf("row outside of its page")
	}
	return q.b[from:to:to], nil
}

// visit is called with the rows of a bucket in order; nested is set if the row is a bucket. The
// bytes are valid only during the call.
type visit func(key, value []byte, nested bool) error

// walk visits the rows of the tree under a page. Keys must be in ascending order.
func (p *pages) walk(root uint64, fn visit) error {
	w := &walker{p: p, fn: fn}
	return w.page(root, 0)
}

// walkInline visits the rows of an inline bucket, which is stored within its parent's entry.
func walkInline(b []byte, fn visit) error {
	if len(b) < pageHeaderLen {
		return corruptf("inline bucket of %d bytes", len(b))
	}
	q, err := parsePage(b, 0)
	if err != nil {
		return err
	}
	if !q.leaf {
		return corruptf("inline bucket with branches")
	}
	w := &walker{fn: fn}
	return w.leaf(q)
}

type walker struct {
	p     *pages
	fn    visit
	last  []byte
	began bool
	// buffers holds one reusable page buffer for each level of the tree.
	buffers [maxDepth][]byte
}

func (w *walker) page(id uint64, depth int) error {
	if depth == maxDepth {
		return corruptf("tree of more than %d levels", maxDepth)
	}
	q, err := w.p.read(id, w.buffers[depth])
	if err != nil {
		return err
	}
	w.buffers[depth] = q.b
	if q.leaf {
		return w.leaf(q)
	}
	for i := range q.count {
		child, _, err := q.child(i)
		if err != nil {
			return err
		}
		if err := w.page(child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

func (w *walker) leaf(q page) error {
	for i := range q.count {
		key, value, nested, err := q.row(i)
		if err != nil {
			return err
		}
		if len(key) == 0 {
			return corruptf("row with an empty key")
		}
		if w.began && bytes.Compare(w.last, key) >= 0 {
			return corruptf("row %x after row %x", short(key), short(w.last))
		}
		w.last, w.began = append(w.last[:0], key...), true
		if err := w.fn(key, value, nested); err != nil {
			return err
		}
	}
	return nil
}

// bucket visits the rows of a bucket, given the value of its entry in the root bucket.
func (p *pages) bucket(value []byte, fn visit) error {
	if len(value) < bucketHeaderLen {
		return corruptf("bucket of %d bytes", len(value))
	}
	p.resetVisited()
	if root := binary.LittleEndian.Uint64(value); root != 0 {
		return p.walk(root, fn)
	}
	return walkInline(value[bucketHeaderLen:], fn)
}
