package mvcc

import (
	"encoding/binary"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble treats the first unreadable record of a manifest as a torn write at its end. If the record
// is in fact corrupt, Pebble opens an older state of the database and deletes the newer tables. It
// treats an empty manifest as a new database. The manifest is therefore checked before Pebble opens
// it.
//
// A manifest is divided into blocks, which hold chunks. A chunk consists of a checksum (4 bytes), a
// length (2), a kind (1) and the payload. A record is a single chunk, or one chunk per block if it
// spans several blocks.
const (
	manifestBlock = 32 << 10
	chunkHeader   = 7
	chunkFull     = 1
	chunkFirst    = 2
	chunkLast     = 4
)

// checkManifest returns an error if a manifest is damaged.
func checkManifest(fs vfs.FS, path string) error {
	f, err := fs.Open(path)
	if err != nil {
		return openError(path, err)
	}
	b, err := io.ReadAll(f)
	// The file was only read, so a Close error does not matter.
	_ = f.Close()
	if err != nil {
		return diskError("read "+path, err)
	}
	end := chunksEnd(b)
	if end == 0 {
		return corruptf("%s has no record at its beginning", path)
	}
	// Each record is synced before the next is written, so a valid record after a bad one proves
	// corruption.
	for at := end + 1; at < len(b); at++ {
		if kind, _ := chunkAt(b, at); kind == chunkFull || kind == chunkFirst {
			return corruptf("%s is damaged at byte %d, and goes on at byte %d", path, end, at)
		}
	}
	return nil
}

// chunksEnd returns the offset at which the initial run of valid chunks ends.
func chunksEnd(b []byte) int {
	at := 0
	for at < len(b) {
		if left := manifestBlock - at%manifestBlock; left < chunkHeader {
			at += left
			continue
		}
		kind, size := chunkAt(b, at)
		if kind == 0 {
			break
		}
		at += size
	}
	return at
}

// chunkAt returns the kind and size of the chunk at an offset, or zeros if there is no valid chunk.
func chunkAt(b []byte, at int) (kind byte, size int) {
	b = b[at:min(len(b), at-at%manifestBlock+manifestBlock)]
	if len(b) < chunkHeader || b[6] < chunkFull || b[6] > chunkLast {
		return 0, 0
	}
	size = chunkHeader + int(binary.LittleEndian.Uint16(b[4:]))
	if size > len(b) {
		return 0, 0
	}
	if crc(b[6:size]) != binary.LittleEndian.Uint32(b) {
		return 0, 0
	}
	return b[6], size
}
