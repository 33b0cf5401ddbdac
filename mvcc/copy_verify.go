package mvcc

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/disk/inventory"
)

// verifyFile checks the checksum of every block in a table or blob file. It marks no store as
// corrupt. A manifest needs no check here, because Pebble verifies it while taking a checkpoint.
func (e *Engine) verifyFile(path string) (err error) {
	if !inventory.Immutable(path) {
		return nil
	}
	defer func() {
		if r := recover(); r != nil {
			err = corruptf("%s: %v", path, r)
		}
	}()
	f, err := e.fs.FS.Open(path)
	if err != nil {
		return diskError("verify", err)
	}
	if strings.HasSuffix(path, tableSuffix) {
		err = readAllBlocks(f)
	} else if f, err = openValues(path, f, nil, func(string, error) {}); err == nil {
		err = readValueBlocks(f)
	}
	if err != nil {
		return openError(path, err)
	}
	return nil
}

// readAllBlocks verifies a table and closes it. Pebble's ValidateBlockChecksums would skip the
// blocks with the values of old versions, and decompress all others.
func readAllBlocks(f vfs.File) (err error) {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	r, err := sstable.NewReader(context.Background(), readable,
		sstable.ReaderOptions{Comparer: Comparer, KeySchemas: sstable.MakeKeySchemas(&keySchema)})
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	l, err := r.Layout()
	if err != nil {
		return err
	}
	blocks := slices.Concat(l.Index, l.ValueBlock,
		[]block.Handle{l.TopIndex, l.RangeDel, l.RangeKey, l.ValueIndex, l.Properties, l.MetaIndex, l.BlobReferenceIndex})
	for _, b := range l.Data {
		blocks = append(blocks, b.Handle)
	}
	for _, b := range l.Filter {
		blocks = append(blocks, b.Handle)
	}
	var buf []byte
	for _, b := range blocks {
		if b.Length == 0 {
			continue
		}
		if b.Length > uint64(readable.Size()) {
			return corruptf("a block has %d bytes", b.Length)
		}
		size := int(b.Length) + block.TrailerLen
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := f.ReadAt(buf, int64(b.Offset)); err != nil {
			return err
		}
		if end := b.Length + 1; crc(buf[:end]) != binary.LittleEndian.Uint32(buf[end:]) {
			return corruptf("the block at byte %d is damaged", b.Offset)
		}
	}
	return nil
}
