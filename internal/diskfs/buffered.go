package diskfs

import (
	"errors"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/invariants"
)

// bufferBytes is the size of a write buffer. Larger writes are no cheaper per byte.
const bufferBytes = 256 << 10

// writeBuffers is a pool of write buffers. A buffer belongs to one file until that file flushes it.
var writeBuffers = sync.Pool{New: func() any { return new([bufferBytes]byte) }}

// NewBuffered wraps fs so that writes to new sstables and blob files are buffered.
//
// Pebble writes these files one block at a time, in two calls that are not page-aligned. The kernel
// spends three times as much time on that as on the same bytes in 256 KiB chunks.
//
// Written data is in the file once Sync, SyncData or Close has returned without an error. Pebble
// syncs such a file before reading it or listing it in a manifest, so nothing depends on data that
// is still buffered. Logs and manifests are not buffered.
func NewBuffered(fs vfs.FS) vfs.FS { return bufferingFS{fs} }

type bufferingFS struct{ vfs.FS }

// Unwrap implements vfs.FS.
func (g bufferingFS) Unwrap() vfs.FS { return g.FS }

// Create implements vfs.FS.
func (g bufferingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := g.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, ".sst") && !strings.HasSuffix(name, ".blob") {
		return f, err
	}
	return &bufferedFile{File: f}, nil
}

// bufferedFile buffers the writes to a file. It must be written sequentially, by one goroutine at a
// time.
type bufferedFile struct {
	vfs.File
	// piece is the write buffer. Its first n bytes have not been written to the file yet. It is nil
	// while nothing is buffered.
	piece *[bufferBytes]byte
	n     int
	// err is the first write error. All later calls return it, because the file is missing data.
	err error
}

// Write implements io.Writer.
func (f *bufferedFile) Write(p []byte) (int, error) {
	all := len(p)
	for len(p) > 0 && f.err == nil {
		if f.n == 0 && len(p) >= bufferBytes {
			whole := len(p) - len(p)%bufferBytes
			_, f.err = f.File.Write(p[:whole])
			p = p[whole:]
			continue
		}
		if f.piece == nil {
			f.piece = writeBuffers.Get().(*[bufferBytes]byte)
		}
		n := copy(f.piece[f.n:], p)
		p = p[n:]
		if f.n += n; f.n == bufferBytes {
			f.flush()
		}
	}
	if f.err != nil {
		return 0, f.err
	}
	return all, nil
}

func (f *bufferedFile) flush() {
	if f.piece != nil {
		_, f.err = f.File.Write(f.piece[:f.n])
		invariants.Poison(f.piece[:f.n])
		writeBuffers.Put(f.piece)
		f.piece, f.n = nil, 0
	}
}

// Sync implements vfs.File.
func (f *bufferedFile) Sync() error {
	f.flush()
	if f.err != nil {
		return f.err
	}
	return f.File.Sync()
}

// SyncData implements vfs.File.
func (f *bufferedFile) SyncData() error {
	f.flush()
	if f.err != nil {
		return f.err
	}
	return f.File.SyncData()
}

// SyncTo implements vfs.File. It never reports a full sync, because it does not flush the buffer.
func (f *bufferedFile) SyncTo(length int64) (fullSync bool, err error) {
	_, err = f.File.SyncTo(length)
	return false, err
}

// Close implements io.Closer.
func (f *bufferedFile) Close() error {
	f.flush()
	return errors.Join(f.err, f.File.Close())
}
