package transfer

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/s2"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// The size of the pieces adapts, so that one takes about pieceTime. A slow link then has little
	// data queued in front of other traffic, and a fast link is kept busy.
	minPieceBytes = 16 << 10
	maxPieceBytes = 1 << 20
	pieceTime     = 500 * time.Millisecond
	// Most files consist of compressed blocks. Compressing them again pays only if the blocks
	// resemble each other. After a piece that shrinks by less than 1/minSaving, skipFactor times
	// its size is sent as it is.
	minSaving  = 8
	skipFactor = 8
)

type buffer [maxPieceBytes]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

var errPiece = errors.New("a piece was corrupted in transit")

// nextPieceBytes returns the size to request after a piece of the given size and duration.
func nextPieceBytes(size int64, took time.Duration) int64 {
	switch {
	case took < pieceTime/2:
		return min(2*size, maxPieceBytes)
	case took > 2*pieceTime:
		return max(size/2, minPieceBytes)
	}
	return size
}

// packer encodes the pieces of one copy.
type packer struct{ skip atomic.Int64 }

// pack does not retain data.
func (p *packer) pack(data []byte) *kvdpb.CopyPiece {
	piece := &kvdpb.CopyPiece{Hash: xxhash.Sum64(data)}
	if p.skip.Add(-int64(len(data))) >= 0 {
		piece.Data = bytes.Clone(data)
		return piece
	}
	piece.Data, piece.Compressed = s2.Encode(nil, data), true
	if len(piece.Data) > len(data)-len(data)/minSaving {
		p.skip.Store(skipFactor * int64(len(data)))
	}
	return piece
}

// unpack returns the verified bytes of a piece, which must be as long as buf. It may use buf.
func unpack(piece *kvdpb.CopyPiece, buf []byte) (data []byte, err error) {
	if data = piece.Data; piece.Compressed {
		if n, err := s2.DecodedLen(data); err != nil || n != len(buf) {
			return nil, errPiece
		}
		data, err = s2.Decode(buf, data)
	}
	if err != nil || len(data) != len(buf) || xxhash.Sum64(data) != piece.Hash {
		return nil, errPiece
	}
	return data, nil
}
