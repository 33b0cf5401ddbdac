package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/klauspost/compress/zstd"
)

// encodeFrame compresses plain into a frame. It overwrites buffer.
func encodeFrame(encoder *zstd.Encoder, buffer, plain []byte) ([]byte, error) {
	b := encoder.EncodeAll(plain, append(buffer[:0], make([]byte, frameHeader)...))
	payload := b[frameHeader:]
	if len(payload) > maxFrame || len(plain) > maxPlain {
		return nil, fmt.Errorf("a change of %d bytes is too large for the backup", len(plain))
	}
	binary.BigEndian.PutUint32(b, uint32(len(payload)))
	binary.BigEndian.PutUint32(b[4:], crc32.Checksum(payload, castagnoli))
	return b, nil
}

// errNoFrame means that the input ended between two frames.
var errNoFrame = errors.New("a part has no end")

// frameDecoder reads frames into buffers that it reuses.
type frameDecoder struct {
	zstd    *zstd.Decoder
	payload bytes.Buffer
	plain   []byte
}

// next checks and decompresses a frame. The result is valid until the next call.
func (d *frameDecoder) next(r io.Reader) (_ []byte, err error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); errors.Is(err, io.EOF) {
		return nil, errNoFrame
	} else if err != nil {
		return nil, fmt.Errorf("a frame is cut short: %w", err)
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > maxFrame {
		return nil, fmt.Errorf("a frame of %d bytes", size)
	}
	// The length may be corrupt, so allocate only for the bytes that are there.
	d.payload.Reset()
	if _, err := io.CopyN(&d.payload, r, int64(size)); err != nil {
		return nil, fmt.Errorf("a frame is cut short: %w", err)
	}
	if crc32.Checksum(d.payload.Bytes(), castagnoli) != binary.BigEndian.Uint32(head[4:]) {
		return nil, errors.New("the checksum of a frame does not match")
	}
	if d.plain, err = d.zstd.DecodeAll(d.payload.Bytes(), d.plain[:0]); err != nil {
		return nil, fmt.Errorf("a frame cannot be decompressed: %w", err)
	}
	return d.plain, nil
}
