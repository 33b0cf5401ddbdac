package mvcc

import (
	"context"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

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
		if c.add(key, mod, row); !c.full() {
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
