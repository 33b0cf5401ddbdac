package command

import (
	"fmt"

	"github.com/klauspost/compress/s2"
)

const (
	// minCompressedBytes is the size below which a batch is not worth compressing.
	minCompressedBytes = 32 << 10
	// maxCompressedBytes limits the original size of a compressed batch. It is part of the format.
	maxCompressedBytes = 8 << 20
)

// CompressHistory returns a batch with another store's history in the format Version6, if that
// halves its size. It returns any other command unchanged.
//
// Such batches are large, and hold similar values. For Kubernetes pods, compression saves more
// than half of what a restore writes to the members' disks, and costs no CPU time overall.
func CompressHistory(cmd []byte) []byte {
	if len(cmd) < minCompressedBytes || len(cmd) > maxCompressedBytes {
		return cmd
	}
	if rest, err := new(Batch).decodeRuns(cmd); err != nil || rest[0] != Version3 {
		return cmd
	}
	packed := make([]byte, 1+s2.MaxEncodedLen(len(cmd)))
	packed[0] = Version6
	//lint:ignore SA1019 S2 is part of the Raft log's format
	if n := 1 + len(s2.Encode(packed[1:], cmd)); n <= len(cmd)/2 {
		return packed[:n]
	}
	return cmd
}

// Size returns the size of a command in bytes, before any compression.
func Size(cmd []byte) int {
	if isCompressed(cmd) {
		if n, err := s2.DecodedLen(cmd[1:]); err == nil {
			return n
		}
	}
	return len(cmd)
}

func isCompressed(cmd []byte) bool { return len(cmd) > 0 && cmd[0] == Version6 }

// decompress returns the original of a compressed batch in new memory, because events keep
// referring to it after the batch is applied.
func decompress(cmd []byte) ([]byte, error) {
	if size := Size(cmd); size > maxCompressedBytes {
		return nil, fmt.Errorf("%w: %d bytes after decompression", ErrMalformed, size)
	}
	plain, err := s2.Decode(nil, cmd[1:])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return plain, nil
}
