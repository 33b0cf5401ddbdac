package mvcc

import (
	"bytes"
	"encoding/binary"
)

// The author of a key version (its writer) is stored in the version's own row. It is therefore kept
// exactly as long as the version, and moves with it through snapshots, splits and merges. The store
// treats the writer as opaque bytes. Only Versions and WriterAt return it, and hashes exclude it.
//
// One separate row for each run of revisions by the same author would take less space, but has two
// problems. A merge interleaves the revisions of two shards, which breaks up the runs. And the
// version of a key that never changes would outlive the row that names its author.

// By records who makes the following puts and deletes in the batch. writer is encoded by package
// writers, and nil means unknown. The caller must not modify the bytes until Commit.
func (b *Batch) By(writer []byte) { b.writer = writer }

// appendFlags appends a version's flags, followed by writer (the encoded author of the change)
// unless writer is empty.
func appendFlags(dst []byte, flags byte, writer []byte) []byte {
	if len(writer) == 0 {
		return append(dst, flags)
	}
	dst = binary.AppendUvarint(append(dst, flags|flagWriter), uint64(len(writer)))
	return append(dst, writer...)
}

// takeWriter skips a row's flags, and returns the encoded author of the change (nil if the row has
// none) and the remaining bytes.
func takeWriter(row []byte) (writer, rest []byte, ok bool) {
	if row[0]&flagWriter == 0 {
		return nil, row[1:], true
	}
	return takeBytes(row[1:])
}

// WriterAt returns the encoded author (see package writers) of the change to key at revision rev,
// or nil if the author is unknown. The caller owns the bytes.
func (sn *Snapshot) WriterAt(key []byte, rev int64) ([]byte, error) {
	if sn.err != nil {
		return nil, sn.err
	}
	sn.row = appendVersionKey(sn.row[:0], key, rev)
	if !sn.it.SeekPrefixGE(sn.row) || !bytes.Equal(sn.it.Key(), sn.row) {
		return nil, diskError("read key", sn.it.Error())
	}
	row, err := sn.it.ValueAndErr()
	if err != nil {
		return nil, diskError("read value", err)
	}
	if len(row) == 0 {
		return nil, corruptVersion(key, rev)
	}
	writer, _, ok := takeWriter(row)
	if !ok {
		return nil, corruptVersion(key, rev)
	}
	return bytes.Clone(writer), nil
}
