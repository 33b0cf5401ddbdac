package mvcc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// rewriteCategory is Pebble's disk write category for the output file of a blob file rewrite.
const rewriteCategory vfs.DiskWriteCategory = "pebble-blob-file-rewrite"

// rewriteCheckFS verifies a blob file before Pebble rewrites it. Pebble panics, in its own
// goroutine, if a rewrite cannot read a block of values. A rewrite creates its output file before
// it reads anything, so Create does the verification: an error from Create only cancels the
// rewrite. If the file is intact, the rewrite finds the verified blocks in the operating system's
// cache.
type rewriteCheckFS struct {
	vfs.FS
	dir string
	// input is the number of the file that is being rewritten. A database rewrites one at a time.
	input atomic.Uint64
}

// begin records which blob file Pebble is about to rewrite. Pebble calls it under a lock, so it
// must not read the file.
func (f *rewriteCheckFS) begin(i pebble.BlobFileRewriteInfo) {
	f.input.Store(uint64(i.Input.DiskFileNum))
}

// Create implements vfs.FS.
func (f *rewriteCheckFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == rewriteCategory {
		if err := readAllValues(f.FS, valuesPath(f.FS, f.dir, f.input.Load())); err != nil {
			return nil, fmt.Errorf("verify a blob file before its rewrite: %w", err)
		}
	}
	return f.FS.Create(name, category)
}

// Layout of the index block in a Pebble blob file. The block begins with a custom header of
// valuesIndexHeader bytes. Column number valuesOffsetsColumn holds the offset of each value block,
// followed by the end offset of the last block.
const (
	valuesIndexHeader   = 4
	valuesOffsetsColumn = 1
)

// readAllValues reads every block of a blob file, so that valuesFile verifies their checksums.
func readAllValues(fs vfs.FS, path string) error {
	file, err := fs.Open(path)
	if err != nil {
		return err
	}
	return readValueBlocks(file)
}

// readValueBlocks is like readAllValues for an open file, which it closes.
func readValueBlocks(file vfs.File) (err error) {
	defer func() { err = errors.Join(err, file.Close()) }()
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return err
	}
	reader, err := blob.NewFileReader(context.Background(), readable, blob.FileReaderOptions{})
	if err != nil {
		return err
	}
	index, err := reader.ReadIndexBlock(context.Background(), block.NoReadEnv, nil)
	if err != nil {
		return err
	}
	defer index.Release()
	columns := colblk.DecodeBlock(index.BlockData(), valuesIndexHeader)
	offsets := colblk.DecodeColumn(&columns, valuesOffsetsColumn, columns.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	var buf []byte
	for i := range columns.Rows() {
		size := int(offsets.At(i+1) - offsets.At(i))
		if size < 0 || int64(size) > readable.Size() {
			return corruptf("a block has %d bytes", size)
		}
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := file.ReadAt(buf, int64(offsets.At(i))); err != nil {
			return err
		}
	}
	return nil
}
