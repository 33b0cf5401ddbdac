package mvcc

import (
	"bytes"
	"context"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// visitVersion is called with the key, revision and row value of a version; the
// bytes are valid only during the call.
type visitVersion func(key []byte, mod int64, row []byte) (more bool, err error)

// versions calls fn with the version of each key in span that was current at rev, including
// tombstones. It stops when fn returns false or an error.
func (sn *Snapshot) versions(ctx context.Context, span keyspace.Span, rev int64, desc bool, fn visitVersion) error {
	return sn.walk(ctx, span, rev, desc, false, fn)
}

// walk calls fn with the version of each key in span that was current at rev, like
// [Snapshot.versions]. If noValues is true, the rows passed to fn may lack their values, which
// avoids reading blob files.
func (sn *Snapshot) walk(ctx context.Context, span keyspace.Span, rev int64, desc, noValues bool, fn visitVersion) error {
	return sn.walkWith(ctx, span, rev, desc, noValues, fn, nil)
}

// walkWith is like walk, but lets finder observe the iterator, unless finder is nil.
func (sn *Snapshot) walkWith(ctx context.Context, span keyspace.Span, rev int64, desc, noValues bool, fn visitVersion, finder *gapFinder) error {
	if err := sn.readable(rev); err != nil {
		return err
	}
	span = span.Intersect(keyspace.All())
	if span.Empty() {
		return nil
	}
	if rev >= sn.meta.last {
		rev = 0
	}
	buf := make([]byte, 0, len(span.Start)+len(span.End)+2)
	buf = appendPrefix(buf, span.Start)
	lower := buf[:len(buf):len(buf)]
	buf = appendPrefix(buf, span.End)
	it, err := sn.rows(scanOptions(lower, buf[len(lower):]))
	if err != nil {
		return err
	}
	if finder != nil {
		finder.begin(it)
	}
	w := walker{sn: sn, ctx: ctx, it: it, rev: rev, fn: fn}
	if noValues && sn.g.hasHeaders.Load() {
		w.headers = &headerScan{sn: sn, span: span, ascending: !desc}
		defer w.headers.close()
	}
	if desc {
		err = w.descend()
	} else {
		err = w.ascend(it.First())
	}
	if err == nil {
		err = diskError("scan", it.Error())
	}
	if finder != nil {
		finder.advanced()
	}
	steps := scanSteps + iteratorSteps(it)
	sn.steps += steps
	sn.g.slots.read(steps)
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

// iteratorSteps returns the number of rows that an iterator has stepped over, including deleted
// ones.
func iteratorSteps(it *pebble.Iterator) int {
	stats := it.Stats()
	return stats.ForwardStepCount[pebble.InternalIterCall] + stats.ReverseStepCount[pebble.InternalIterCall]
}

// walker holds the state of one range scan. For each key, the scan finds the version that was
// current at revision rev, and passes it to fn.
type walker struct {
	sn   *Snapshot
	ctx  context.Context
	it   *pebble.Iterator
	rev  int64 // revision to read at, or 0 for the newest
	fn   visitVersion
	rows int
	buf  []byte
	// headers looks up the metadata of large versions, so that their blob files are not read. It is
	// nil if the caller needs the values.
	headers *headerScan
	// skipBlobs makes the scan pass nil to fn for a version whose value is in a blob file, instead
	// of reading that file.
	skipBlobs bool
}

// maxStepsBeforeSeek is how many versions are stepped over before a seek is cheaper.
const maxStepsBeforeSeek = 6

func (w *walker) proceed() error {
	if w.rows++; w.rows%checkEvery != 0 {
		return nil
	}
	return w.sn.proceed(w.ctx)
}

// at decodes the row key at the iterator's position.
func (w *walker) at() (key []byte, mod int64, err error) {
	key, mod, ok := decodeVersionKey(w.it.Key())
	if !ok {
		return nil, 0, corruptf("row key %x", w.it.Key())
	}
	return key, mod, nil
}

// visit passes the current row to the callback.
func (w *walker) visit(key []byte, mod int64) (bool, error) {
	row, err := w.row(key, mod)
	if err != nil {
		return false, err
	}
	return w.fn(key, mod, row)
}

// row returns the encoded version at the iterator's position. It avoids reading a blob file where
// it can. If the walk needs no values, it returns only the version's metadata (header). If
// w.skipBlobs is set, it returns nil for a version in a blob file.
func (w *walker) row(key []byte, mod int64) ([]byte, error) {
	if w.skipBlobs && inBlobFile(w.it) {
		return nil, nil
	}
	if w.headers != nil && inBlobFile(w.it) {
		if header, err := w.headers.find(key, mod); header != nil || err != nil {
			return header, err
		}
	}
	row, err := w.it.ValueAndErr()
	return row, diskError("read value", err)
}

// ascend visits the keys in ascending order, from the iterator's position. valid reports whether
// the iterator is positioned at a row.
func (w *walker) ascend(valid bool) error {
	for valid {
		if w.headers != nil && w.headers.lookups >= readAheadFrom {
			return w.ascendReadingAhead()
		}
		if err := w.proceed(); err != nil {
			return err
		}
		key, mod, err := w.at()
		if err != nil {
			return err
		}
		if w.rev != 0 && mod > w.rev {
			// This version is too new. Older versions of the key follow it.
			if valid, err = w.older(key); err != nil {
				return err
			}
			continue
		}
		more, err := w.visit(key, mod)
		if err != nil || !more {
			return err
		}
		valid = w.it.NextPrefix()
	}
	return nil
}

// older skips the versions of key that are too new. It stops at a visible version, or at the next
// key.
func (w *walker) older(key []byte) (valid bool, err error) {
	w.buf = append(w.buf[:0], key...)
	for range maxStepsBeforeSeek {
		if !w.it.Next() {
			return false, nil
		}
		next, mod, err := w.at()
		if err != nil {
			return false, err
		}
		if mod <= w.rev || !bytes.Equal(next, w.buf) {
			return true, nil
		}
	}
	n := len(w.buf)
	w.buf = appendVersionKey(w.buf, w.buf[:n], w.rev)
	return w.it.SeekGE(w.buf[n:]), nil
}

// descend walks in descending key order, and so sees each key's oldest version first.
func (w *walker) descend() error {
	valid := w.it.Last()
	for valid {
		if err := w.proceed(); err != nil {
			return err
		}
		key, mod, err := w.at()
		if err != nil {
			return err
		}
		w.buf = append(w.buf[:0], key...)
		row, found := []byte(nil), int64(0)
		steps := 0
		for valid && mod <= w.ceiling() && steps < maxStepsBeforeSeek {
			if isSeparated(w.it.LazyValue()) {
				// This version's value is in a blob file, and the key may have a newer version.
				// Seeking straight to the newest visible version is cheaper than reading this
				// value, so stop stepping through the versions.
				steps = maxStepsBeforeSeek
				break
			}
			v, err := w.it.ValueAndErr()
			if err != nil {
				return diskError("read value", err)
			}
			row, found = append(row[:0], v...), mod
			steps++
			if valid = w.it.Prev(); !valid {
				break
			}
			if key, mod, err = w.at(); err != nil {
				return err
			}
			if !bytes.Equal(key, w.buf) {
				break
			}
		}
		if steps == maxStepsBeforeSeek && valid && bytes.Equal(key, w.buf) && mod <= w.ceiling() {
			if row, found, err = w.newest(row); err != nil {
				return err
			}
			// The seek has invalidated the bytes of key.
			key = w.buf
		}
		if found != 0 {
			more, err := w.fn(w.buf, found, row)
			if err != nil || !more {
				return err
			}
		}
		if valid && bytes.Equal(key, w.buf) {
			// The iterator is still on a version of the key that was just handled: a version that
			// is too new, or that a seek skipped. Seek backward to the previous key.
			valid = w.it.SeekLT(appendPrefix(w.buf, w.buf)[len(w.buf):])
		}
	}
	return nil
}

// ceiling returns the largest revision that is visible to the walk.
func (w *walker) ceiling() int64 {
	if w.rev == 0 {
		return 1<<63 - 1
	}
	return w.rev
}

// newest seeks to the newest visible version of the key in w.buf.
func (w *walker) newest(row []byte) ([]byte, int64, error) {
	n := len(w.buf)
	seek := appendVersionKey(w.buf, w.buf, w.ceiling())
	w.buf = seek[:n]
	if !w.it.SeekGE(seek[n:]) {
		return nil, 0, diskError("scan", w.it.Error())
	}
	key, mod, err := w.at()
	if err != nil {
		return nil, 0, err
	}
	if !bytes.Equal(key, w.buf) {
		return nil, 0, corruptf("no version of %s at %d", keyspace.Format(w.buf), w.ceiling())
	}
	v, err := w.row(key, mod)
	if err != nil {
		return nil, 0, err
	}
	return append(row[:0], v...), mod, nil
}

// A scan that needs no values takes the metadata of each large version from a separate header
// record (headers.go). It therefore advances two iterators: one over the versions and one over the
// header records. In a long scan, a second goroutine advances the iterator over the versions. That
// goroutine shares no iterator with the caller, and stays at most aheadChunks chunks ahead. It has
// exited when the scan returns.
//
// Reading only the header records would not be enough. Older releases of kvd do not update them, so
// they may be stale.

const (
	// readAheadFrom is the number of large values after which a scan without values starts a second
	// goroutine to read ahead.
	readAheadFrom = 1024
	// The read-ahead goroutine passes versions to the scan in chunks. A chunk is full at
	// chunkVersions versions or chunkBytes bytes.
	chunkVersions = 512
	chunkBytes    = 64 << 10
	aheadChunks   = 3
)

// versionChunk holds copies of consecutive versions, without their values.
type versionChunk struct {
	// data holds the bytes of all versions in the chunk, back to back. Each version's key is
	// followed by its encoded row.
	data     []byte
	versions []chunkedVersion
}

type chunkedVersion struct {
	mod int64
	// keyLen and rowLen are the lengths of the version's key and encoded row in versionChunk.data.
	// rowLen is 0 if the row is in a blob file, because such a row is not copied.
	keyLen, rowLen int
}

func (c *versionChunk) add(key []byte, mod int64, row []byte) {
	c.data = append(append(c.data, key...), row...)
	c.versions = append(c.versions, chunkedVersion{mod: mod, keyLen: len(key), rowLen: len(row)})
}

func (c *versionChunk) full() bool {
	return len(c.versions) == chunkVersions || len(c.data) >= chunkBytes
}

// ascendReadingAhead continues an ascending scan at the iterator's current row. A second goroutine
// advances the iterator, while the calling goroutine looks up header records and calls the
// callback.
func (w *walker) ascendReadingAhead() error {
	ctx, stop := context.WithCancel(w.ctx)
	// Both channels can buffer all chunks, so a send never blocks.
	filled, empty := make(chan *versionChunk, aheadChunks), make(chan *versionChunk, aheadChunks)
	for range aheadChunks - 1 {
		empty <- &versionChunk{}
	}
	var readErr error
	go func() {
		defer close(filled)
		readErr = w.readAhead(ctx, empty, filled)
	}()
	defer func() {
		stop()
		for range filled { // wait until the goroutine has stopped using the iterator
		}
	}()
	for c := range filled {
		if more, err := w.visitChunk(c); err != nil || !more {
			return err
		}
		c.data, c.versions = c.data[:0], c.versions[:0]
		empty <- c
	}
	return readErr
}

// readAhead copies the remaining versions into chunks.
func (w *walker) readAhead(ctx context.Context, empty <-chan *versionChunk, filled chan<- *versionChunk) error {
	c := &versionChunk{}
	ahead := walker{sn: w.sn, ctx: ctx, it: w.it, rev: w.rev, skipBlobs: true}
	ahead.fn = func(key []byte, mod int64, row []byte) (bool, error) {
		if row != nil {
			v, ok := decodeVersion(row, mod)
			if !ok {
				return false, corruptVersion(key, mod)
			}
			row = row[:len(row)-len(v.value)]
		}
		c.add(key, mod, row)
		if !c.full() {
			return true, nil
		}
		filled <- c
		select {
		case c = <-empty:
			return true, nil
		case <-ctx.Done():
			c = nil
			return false, ctx.Err()
		}
	}
	err := ahead.ascend(true)
	if c != nil {
		filled <- c
	}
	return err
}

// visitChunk calls the scan's callback for each version in a chunk. For a version whose value is in
// a blob file, it passes the header record instead of the row, if there is such a record.
func (w *walker) visitChunk(c *versionChunk) (more bool, err error) {
	if err := w.sn.proceed(w.ctx); err != nil {
		return false, err
	}
	data := c.data
	for _, v := range c.versions {
		end := v.keyLen + v.rowLen
		key, row := data[:v.keyLen:v.keyLen], data[v.keyLen:end:end]
		data = data[end:]
		if v.rowLen == 0 {
			if row, err = w.headerOrRow(key, v.mod); err != nil {
				return false, err
			}
		}
		if more, err = w.fn(key, v.mod, row); err != nil || !more {
			return false, err
		}
	}
	return true, nil
}

// headerOrRow returns a version's header (its metadata without the value) from its header record.
// If there is no such record, it reads the version's whole row.
func (w *walker) headerOrRow(key []byte, mod int64) ([]byte, error) {
	if header, err := w.headers.find(key, mod); header != nil || err != nil {
		return header, err
	}
	row, found, err := w.sn.seek(key, w.rev)
	if err == nil && found != mod {
		err = corruptf("no version of %s at %d", keyspace.Format(key), mod)
	}
	return row, err
}
