package mvcc

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A replica stream consists of a header followed by frames. Each frame has the payload's length and
// CRC-32C (4 bytes each, big endian), and then the payload. The payload is a sequence of store rows
// in order, each as (key length, key, value length, value) with uvarint lengths. The last frame has
// length 0. It is followed by the number of rows in 8 bytes, and its checksum covers that number.
//
// The digit in the header is the format version. A new version needs a new cluster compatibility
// level, and may be written only for shards whose logs have reached that level. Old versions must
// stay readable.
const (
	streamHeader = "kvd-mvcc-stream-1\n"
	// streamDigit is the offset of the format version (one digit) in streamHeader.
	streamDigit = len(streamHeader) - 2
	// frameBytes is the target size of a frame. A larger row gets its own frame.
	frameBytes = 128 << 10
	// maxFrameBytes is the size of the largest frame that a reader accepts.
	maxFrameBytes = 256 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// WriteSnapshot serializes the whole snapshot sn to w, in the format that [Store.ReadSnapshot]
// reads. The stream includes the local (unversioned) records and the store's metadata record.
// WriteSnapshot ends early if stop is closed.
func (s *Store) WriteSnapshot(sn *Snapshot, w io.Writer, stop <-chan struct{}) error {
	if sn.err != nil {
		return sn.err
	}
	if sn.store != s {
		return errors.New("mvcc: snapshot of another store")
	}
	out := &frameWriter{w: bufio.NewWriterSize(w, 2*frameBytes)}
	if _, err := out.w.WriteString(streamHeader); err != nil {
		return fmt.Errorf("mvcc: write replica stream: %w", err)
	}
	rows := 0
	err := sn.scanRows(nil, nil, func(it *pebble.Iterator) error {
		if rows++; rows%checkEvery == 0 {
			if err := s.proceed(stop); err != nil {
				return err
			}
		}
		v, err := it.ValueAndErr()
		if err != nil {
			return diskError("read row", err)
		}
		return out.row(it.Key(), v)
	})
	if err == nil {
		err = out.end()
	}
	if err != nil {
		return fmt.Errorf("mvcc: write replica stream: %w", err)
	}
	return nil
}

// proceed returns an error if stop is closed or the store is closing.
func (s *Store) proceed(stop <-chan struct{}) error {
	select {
	case <-stop:
		return ErrStopped
	default:
		return s.isOpen()
	}
}

// frameWriter writes a store's rows to a snapshot stream, in checksummed frames.
type frameWriter struct {
	w    *bufio.Writer
	buf  []byte
	rows uint64
}

func (f *frameWriter) row(key, value []byte) error {
	if len(f.buf) > 0 && len(f.buf)+len(key)+len(value) > frameBytes {
		if err := f.flush(); err != nil {
			return err
		}
	}
	f.buf = binary.AppendUvarint(f.buf, uint64(len(key)))
	f.buf = append(f.buf, key...)
	f.buf = binary.AppendUvarint(f.buf, uint64(len(value)))
	f.buf = append(f.buf, value...)
	if len(f.buf) > maxFrameBytes {
		return fmt.Errorf("row of %d bytes", len(f.buf))
	}
	f.rows++
	return nil
}

func (f *frameWriter) flush() error {
	var head [8]byte
	binary.BigEndian.PutUint32(head[:], uint32(len(f.buf)))
	binary.BigEndian.PutUint32(head[4:], crc32.Checksum(f.buf, castagnoli))
	if _, err := f.w.Write(head[:]); err != nil {
		return err
	}
	_, err := f.w.Write(f.buf)
	f.buf = f.buf[:0]
	return err
}

func (f *frameWriter) end() error {
	if len(f.buf) > 0 {
		if err := f.flush(); err != nil {
			return err
		}
	}
	var tail [16]byte
	binary.BigEndian.PutUint64(tail[8:], f.rows)
	binary.BigEndian.PutUint32(tail[4:], crc32.Checksum(tail[8:], castagnoli))
	if _, err := f.w.Write(tail[:]); err != nil {
		return err
	}
	return f.w.Flush()
}

// frameReader unpacks and checks a replica stream. No input makes it panic, or
// allocate much more than was received.
type frameReader struct {
	r    io.Reader
	buf  bytes.Buffer
	rows uint64
	last []byte
	// meta is the store's metadata record, as read from the stream. Every stream has one, unless
	// its store was never written to.
	meta    meta
	hasMeta bool
}

// header reads and validates the stream's header.
func (f *frameReader) header() error {
	got := make([]byte, len(streamHeader))
	if _, err := io.ReadFull(f.r, got); err != nil {
		return fmt.Errorf("read header: %w", err)
	}
	if digit := got[streamDigit]; digit > streamHeader[streamDigit] && digit <= '9' && string(got[:streamDigit]) == streamHeader[:streamDigit] {
		return &protoutil.UnknownFieldError{What: fmt.Sprintf("a replica stream of version %c", digit)}
	}
	if string(got) != streamHeader {
		return corruptf("not a replica stream: it begins with %q", got)
	}
	return nil
}

// frame reads one frame and calls fn with its rows. done is true for the last frame.
func (f *frameReader) frame(fn func(key, value []byte) error) (done bool, err error) {
	var head [8]byte
	if _, err := io.ReadFull(f.r, head[:]); err != nil {
		return false, fmt.Errorf("read frame: %w", unexpectedEOF(err))
	}
	size, sum := binary.BigEndian.Uint32(head[:]), binary.BigEndian.Uint32(head[4:])
	if size == 0 {
		return true, f.trailer(sum)
	}
	if size > maxFrameBytes {
		return false, corruptf("frame of %d bytes", size)
	}
	f.buf.Reset()
	if _, err := io.CopyN(&f.buf, f.r, int64(size)); err != nil {
		return false, fmt.Errorf("read frame: %w", unexpectedEOF(err))
	}
	b := f.buf.Bytes()
	if got := crc32.Checksum(b, castagnoli); got != sum {
		return false, corruptf("frame checksum %08x, want %08x", got, sum)
	}
	for len(b) > 0 {
		var key, value []byte
		var ok bool
		if key, b, ok = takeBytes(b); ok {
			value, b, ok = takeBytes(b)
		}
		if !ok {
			return false, corruptf("truncated row in frame")
		}
		if err := f.check(key, value); err != nil {
			return false, err
		}
		if err := fn(key, value); err != nil {
			return false, err
		}
	}
	return false, nil
}

func (f *frameReader) trailer(sum uint32) error {
	var tail [8]byte
	if _, err := io.ReadFull(f.r, tail[:]); err != nil {
		return fmt.Errorf("read end: %w", unexpectedEOF(err))
	}
	if crc32.Checksum(tail[:], castagnoli) != sum {
		return corruptf("checksum of the end")
	}
	if n := binary.BigEndian.Uint64(tail[:]); n != f.rows {
		return corruptf("%d rows, want %d", f.rows, n)
	}
	if f.rows > 0 && !f.hasMeta {
		return corruptf("no store record")
	}
	return nil
}

// check verifies that a row is well-formed and sorts after the previous row.
func (f *frameReader) check(key, value []byte) error {
	if f.rows > 0 && compareRows(f.last, key) >= 0 {
		return corruptf("row %x after %x", key, f.last)
	}
	f.rows++
	f.last = append(f.last[:0], key...)
	ok := false
	switch {
	case bytes.Equal(key, metaKey):
		f.meta, ok = decodeMeta(value)
		f.hasMeta = ok
	case bytes.Equal(key, collectedKey):
		_, _, ok = decodeCollected(value)
	case bytes.Equal(key, sweepKey):
		_, ok = decodeSweeps(value)
	case bytes.Equal(key, stagedKey):
		_, ok = decodeStaged(value)
	case len(key) > 0 && key[0] == localPrefix:
		_, ok = decodeLocalKey(key)
	case len(key) > 0 && key[0] == indexPrefix:
		if _, _, ok = decodeIndexKey(key); ok {
			_, _, ok = decodeIndexValue(value)
		}
	case len(key) > 0 && key[0] == leasePrefix:
		_, _, ok = decodeLeaseKey(key)
	case keyspace.Valid(key):
		var mod int64
		if _, mod, ok = decodeVersionKey(key); ok {
			_, ok = decodeVersion(value, mod)
		}
	}
	if !ok {
		return corruptf("row %x", key)
	}
	return nil
}

// takeBytes decodes a length-prefixed byte string from the start of b.
func takeBytes(b []byte) (head, rest []byte, ok bool) {
	u, n := binary.Uvarint(b)
	if n <= 0 || u > math.MaxInt32 || int(u) > len(b)-n {
		return nil, nil, false
	}
	b = b[n:]
	return b[:u:u], b[u:], true
}

func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
