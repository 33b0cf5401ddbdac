package etcddir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// frameBytes is the size of the length before each WAL record, and the alignment of the records.
const frameBytes = 8

// hole is an unreadable part of the last WAL file that has records after it. etcd takes a zeroed
// sector for a write that a power loss has torn, and discards the rest of the file. But a disk
// fault looks the same, and then the later records hold acknowledged writes.
type hole struct {
	file   string
	offset int64
	// last is the newest entry that the later records mention.
	last position
}

func (h *hole) describe() string {
	return fmt.Sprintf("%s is unreadable at byte %d, and has later records", h.file, h.offset)
}

// Error implements error.
func (h *hole) Error() string {
	return h.describe() + ", which may hold acknowledged writes: restore the file or a snapshot; or, to accept their loss, " +
		"copy the data directory, start etcd, which discards those records, and convert again"
}

// findHole sets l.hole if the last file has records after l.end.
func (l *raftLog) findHole() error {
	f, err := os.Open(l.lastFile)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // ignore the error: the file was only read
	tail, err := readTail(f, l.end)
	if err != nil {
		return err
	}
	h, first := &hole{file: l.lastFile, offset: l.end}, 0
	for at := 0; at+frameBytes <= len(tail); {
		record, size := parseRecord(tail[at:])
		if at == 0 && record != nil && (record.GetType() == wal.CrcType ||
			record.GetCrc() == crc32.Update(l.crc, crc32.MakeTable(crc32.Castagnoli), record.Data)) {
			return nil // a running etcd has continued the log
		}
		mentioned, ok := mentions(record)
		if at == 0 || !ok {
			at += frameBytes
			continue
		}
		if first == 0 {
			first = at
		}
		h.last = position{max(h.last.term, mentioned.term), max(h.last.index, mentioned.index)}
		at += size
	}
	if first == 0 {
		return nil
	}
	// A running etcd may have filled the hole while the later records were read.
	again := make([]byte, first)
	if _, err := f.ReadAt(again, l.end); err != nil {
		return err
	}
	if bytes.Equal(again, tail[:first]) {
		l.hole = h
	}
	return nil
}

// readTail reads a file from an offset on, without most of its preallocated space.
func readTail(f *os.File, offset int64) (tail []byte, err error) {
	const chunkBytes = 64 << 10
	chunk, zeros := make([]byte, chunkBytes), make([]byte, chunkBytes)
	for at := 0; ; at += chunkBytes {
		n, err := f.ReadAt(chunk, offset+int64(at))
		if !bytes.Equal(chunk[:n], zeros[:n]) {
			tail = append(append(tail, make([]byte, at-len(tail))...), chunk[:n]...)
		}
		if errors.Is(err, io.EOF) {
			return append(tail, zeros...), nil // the last record may end in zeros
		}
		if err != nil {
			return nil, err
		}
	}
}

// parseRecord returns the record that b begins with and its size in the file, or nil. It cannot
// verify the checksum, which depends on all earlier records.
func parseRecord(b []byte) (*walpb.Record, int) {
	frame := binary.LittleEndian.Uint64(b)
	length, flags := frame&(1<<56-1), frame>>56
	padding := -length % frameBytes
	if length == 0 || length+padding > uint64(len(b)-frameBytes) || flags != padding && flags != 0x80|padding {
		return nil, 0
	}
	record := &walpb.Record{}
	if proto.Unmarshal(b[frameBytes:frameBytes+length], record) != nil {
		return nil, 0
	}
	return record, int(frameBytes + length + padding)
}

// mentions returns the entry that a record holds or commits. The term of a committed entry is
// unknown. record may be nil.
func mentions(record *walpb.Record) (position, bool) {
	switch record.GetType() {
	case wal.EntryType:
		var e raftpb.Entry
		err := proto.Unmarshal(record.Data, &e)
		return position{e.GetTerm(), e.GetIndex()}, err == nil && e.GetTerm() > 0 && e.GetIndex() > 0
	case wal.StateType:
		var s raftpb.HardState
		err := proto.Unmarshal(record.Data, &s)
		return position{index: s.GetCommit()}, err == nil && s.GetTerm() > 0
	}
	return position{}, false
}
