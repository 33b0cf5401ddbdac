package store

import (
	"fmt"
	"io"
)

const (
	// minPartBytes is the usual part size of a multipart upload, and so how much of a file is held
	// in memory at once. S3 allows maxParts parts.
	minPartBytes = 16 << 20
	maxParts     = 10000
	// A file of unknown size begins with equalParts equal parts, which hold at least 64 GiB. Some
	// servers, such as Cloudflare R2, accept only equal parts, so these are made large enough for
	// one and a half times the estimated size, up to maxEqualBytes each. Later parts grow by the
	// usual size every growEvery parts, which allows for at least 2.2 TiB.
	equalParts    = 4096
	maxEqualBytes = 1 << 30
	growEvery     = 128
)

// partSource cuts a file into the parts of an upload.
type partSource struct {
	content io.Reader
	// size is negative if it is unknown. estimate is then the expected size, or 0.
	size, estimate, minBytes int64
	// buffer is the current part. parts and read include it, and ended is set if it is the last.
	buffer      []byte
	parts, read int64
	ended       bool
}

func (p *partSource) nextSize() int64 {
	if p.size < 0 {
		equal := max(p.minBytes, min(p.estimate/equalParts*3/2, maxEqualBytes))
		return equal + p.minBytes*(max(p.parts-equalParts+growEvery, 0)/growEvery)
	}
	return min(max(p.minBytes, (p.size+maxParts-1)/maxParts), p.size-p.read)
}

// next reads the next part, which is empty after the end.
func (p *partSource) next() error {
	if p.buffer = p.buffer[:0]; p.ended {
		return nil
	}
	size := int(p.nextSize())
	if size > cap(p.buffer) {
		p.buffer = make([]byte, 0, size)
	}
	// io.ReadFull would confuse the end with a source that fails with io.ErrUnexpectedEOF.
	for len(p.buffer) < size && !p.ended {
		n, err := p.content.Read(p.buffer[len(p.buffer):size])
		p.buffer, p.read, p.ended = p.buffer[:len(p.buffer)+n], p.read+int64(n), err == io.EOF
		if err != nil && !p.ended {
			return err
		}
	}
	switch p.parts++; {
	case p.ended && p.read < p.size:
		return io.ErrUnexpectedEOF
	case p.parts > maxParts && len(p.buffer) > 0:
		return fmt.Errorf("the file has more than %d bytes, which exceeds the %d parts that S3 allows", p.read-int64(len(p.buffer)), maxParts)
	}
	p.ended = p.ended || p.read == p.size
	return nil
}
