package transfer

import (
	"io"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// tailBytes is how much of a file kvdpb.CopyFile.Tail covers.
const tailBytes = 4 << 10

func hashRange(fs vfs.FS, path string, offset, length int64) (uint64, error) {
	f, err := fs.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	h := xxhash.New()
	n, err := io.CopyBuffer(h, io.NewSectionReader(f, offset, length), buf[:])
	if err == nil && n < length {
		err = io.ErrUnexpectedEOF
	}
	return h.Sum64(), err
}

func hashTail(fs vfs.FS, path string, size int64) (uint64, error) {
	n := min(size, tailBytes)
	return hashRange(fs, path, size-n, n)
}
