package transfer

import (
	"bytes"
	"errors"
	"sync"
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
	// Compression takes at most 1/packShare of one core, averaged over packWindow. That covers all
	// pieces on a slow link. On a fast link, compressing them all would only slow the copy down.
	packShare  = 4
	packWindow = time.Second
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

// Packer encodes the pieces that one host sends. The zero value is ready.
type Packer struct {
	mu sync.Mutex
	// paid is the time up to which the share of the CPU has been used.
	paid time.Time
}

// charge records time spent compressing, and reports whether more may be spent now.
func (p *Packer) charge(spent time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.paid.Before(now) {
		p.paid = now
	}
	p.paid = p.paid.Add(packShare * spent)
	return p.paid.Sub(now) < packWindow
}

// pack does not retain data.
func (p *Packer) pack(data []byte) *kvdpb.CopyPiece {
	piece := &kvdpb.CopyPiece{Hash: xxhash.Sum64(data), Compressed: p.charge(0)}
	if !piece.Compressed {
		piece.Data = bytes.Clone(data)
		return piece
	}
	began := time.Now()
	//lint:ignore SA1019 members of earlier releases expect S2
	piece.Data = s2.Encode(nil, data)
	p.charge(time.Since(began))
	return piece
}

// unpack returns the verified bytes of a piece, which must be as long as buf. It may use buf.
func unpack(piece *kvdpb.CopyPiece, buf []byte) (data []byte, err error) {
	data = piece.Data
	if piece.Compressed {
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
