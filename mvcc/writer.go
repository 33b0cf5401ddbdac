package mvcc

import (
	"bytes"
	"encoding/binary"
)

// A version's author (its writer) is stored in the version's row. It therefore lives exactly as
// long as the version, and follows it through replica streams, splits and merges. Separate rows for
// runs of revisions would be smaller, but a merge interleaves the revisions of two shards, and a
// key that never changes would outlive those rows. The writer is opaque to the store. Only Versions
// and WriterAt return it, and hashes exclude it.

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
