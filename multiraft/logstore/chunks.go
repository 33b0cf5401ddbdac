package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
)

// Pebble's write-ahead logs and manifests consist of records, split into chunks that never cross a
// 32 KiB block. Pebble treats the first invalid chunk as the end of the file, unless a later block
// proves otherwise. That is correct for a write torn by a crash, but after disk corruption it
// silently drops all later records. The files are therefore checked before Pebble opens them
// (inspect.go).
//
// A chunk begins with checksum[4] length[2] kind[1]. In a write-ahead log, the file number[4]
// follows and, in newer files, the offset[8] up to which the file was synced when the chunk was
// written. The payload comes last. Integers are little endian.
const (
	logBlock = 32 << 10

	plainHeader    = 7
	numberedHeader = 11
	syncedHeader   = 19

	kindTrailer = 5
	lastKind    = 12

	// headBytes is how many leading bytes of each record the file scan (survey) passes to its
	// callback.
	headBytes = 64
)

var zeroBlock [logBlock]byte

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// chunk is one fragment of a record in a Pebble write-ahead log or manifest.
type chunk struct {
	// begins and ends are true for the first and the last chunk of a record.
	begins, ends bool
	number       uint32
	// synced is a number of bytes: at least that much of the file had been synced when this chunk
	// was written.
	synced  uint64
	payload []byte
	// size is the length of the chunk in bytes, including its header.
	size int
}

// parseChunk parses the chunk at the start of b. ok is false if there is no valid chunk.
func parseChunk(b []byte) (c chunk, ok bool) {
	if len(b) < plainHeader || b[6] == 0 || b[6] > lastKind {
		return chunk{}, false
	}
	kind := int(b[6]) - 1
	header := [...]int{plainHeader, numberedHeader, syncedHeader}[kind/4]
	c.size = header + int(binary.LittleEndian.Uint16(b[4:]))
	if c.size > len(b) {
		return chunk{}, false
	}
	sum := crc32.Checksum(b[6:c.size], castagnoli)
	if binary.LittleEndian.Uint32(b) != (sum>>15|sum<<17)+0xa282ead8 {
		return chunk{}, false
	}
	c.begins, c.ends = kind%4 < 2, kind%4 == 0 || kind%4 == 3
	if header >= numberedHeader {
		c.number = binary.LittleEndian.Uint32(b[7:])
	}
	if header == syncedHeader {
		c.synced = binary.LittleEndian.Uint64(b[11:])
	}
	c.payload = b[header:c.size]
	return c, true
}

// extent describes the readable prefix of a file, and what follows it.
type extent struct {
	// validEnd is the offset at which the initial run of valid chunks ends.
	validEnd int64
	// closed is true if the valid chunks end with the trailer of a cleanly closed write-ahead log.
	closed bool
	// torn is true if invalid bytes follow the valid chunks, or if the file ends in the middle of a
	// record.
	torn bool
	// The field later is true if another record begins after the invalid bytes. The field proven is
	// true if a subsequent chunk shows that the invalid bytes had been synced. In that case they
	// are corruption, and not a torn write.
	later, proven bool
	// afterSync is true if a chunk after the invalid bytes was written after the file's first sync.
	afterSync bool
}

// survey scans the chunks of a write-ahead log or manifest, and returns how much of the file is
// valid. It calls record with the offset and the first bytes of each complete record. number is the
// file number of a write-ahead log, or 0 for a manifest.
func survey(r io.Reader, number uint32, record func(at int64, head []byte) error) (x extent, err error) {
	block := make([]byte, logBlock)
	var head []byte
	var began int64
	inside := false
	for base := int64(0); ; base += logBlock {
		n, err := io.ReadFull(r, block)
		if errors.Is(err, io.EOF) {
			x.torn = inside
			return x, nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return x, err
		}
		at := 0
		for !padding(block[at:n], n < logBlock) {
			b := block[at:n]
			if !inside && trailer(b, number) {
				x.validEnd, x.closed = base+int64(at+numberedHeader), true
				return x, nil
			}
			c, ok := parseChunk(b)
			if !ok || c.number != number || c.begins == inside {
				x.torn = true
				return x, x.search(r, block, at, n, number)
			}
			if c.begins {
				head, began = head[:0], base+int64(at)
			}
			head = append(head, c.payload[:min(len(c.payload), headBytes-len(head))]...)
			at += c.size
			x.validEnd = base + int64(at)
			if inside = !c.ends; !inside {
				if err := record(began, head); err != nil {
					return x, err
				}
			}
		}
		x.validEnd = base + int64(n)
	}
}

// padding reports whether b, the rest of a block, is only padding. final is true for a partial
// block at the end of the file.
func padding(b []byte, final bool) bool {
	if len(b) < plainHeader {
		return !final || len(b) == 0
	}
	if len(b) >= syncedHeader {
		return false
	}
	for _, x := range b {
		if x != 0 {
			return false
		}
	}
	return true
}

// trailer reports whether b begins with the end marker of a closed write-ahead log: an empty chunk
// with the next file's number.
func trailer(b []byte, number uint32) bool {
	return number != 0 && len(b) >= numberedHeader && b[6] == kindTrailer && binary.LittleEndian.Uint16(b[4:]) == 0 &&
		binary.LittleEndian.Uint32(b[7:]) == number+1
}

// search scans the rest of the file for valid chunks after the first invalid chunk. Such chunks
// help to distinguish corruption from a torn write. It stores the result in x. Length fields are
// unreliable after an invalid chunk, so search tries every offset.
func (x *extent) search(r io.Reader, block []byte, at, n int, number uint32) error {
	for at++; ; at = 0 {
		if bytes.Equal(block[at:n], zeroBlock[at:n]) {
			at = n // skip zeros, which are preallocated space that was never written
		}
		for at+plainHeader <= n {
			b := block[at:n]
			if number != 0 && (len(b) < numberedHeader || binary.LittleEndian.Uint32(b[7:]) != number) {
				at++
				continue
			}
			c, ok := parseChunk(b)
			if !ok || c.number != number {
				at++
				continue
			}
			x.later = x.later || c.begins
			x.afterSync = x.afterSync || c.synced > 0
			x.proven = x.proven || c.synced > uint64(x.validEnd)
			at += c.size
		}
		var err error
		n, err = io.ReadFull(r, block)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
	}
}
