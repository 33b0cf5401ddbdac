package archive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
)

const (
	magic = "kvdlog01"
	// partHeader is the size of the header that precedes each part of a log file: magic, kind,
	// content length and SHA-256.
	partHeader = len(magic) + 1 + 8 + sha256.Size
)

// The kind byte in the header of a log file part says how the part's content is encoded.
const (
	plainPart byte = iota
	// sealedPart marks content that is encrypted with the age file encryption format.
	sealedPart
)

// part is one checksummed section of a log file. Its checksum can be verified without a decryption
// key.
type part struct {
	kind byte
	want []byte
	sum  hash.Hash
	// content reads this section of the log file, and feeds the bytes to the hash in the field
	// "sum". left tracks how many bytes are unread.
	content io.Reader
	left    *io.LimitedReader
}

// source wraps a reader and remembers its read error, so that a storage failure can be
// distinguished from a corrupt file.
type source struct {
	r   io.Reader
	err error
}

func (s *source) Read(b []byte) (int, error) {
	n, err := s.r.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		s.err = err
	}
	return n, err
}

// partReader reads the parts (checksummed sections) of a log file in order. name is the file name
// to use in errors.
type partReader struct {
	name   string
	source *source
	r      *bufio.Reader
	any    bool
}

func newPartReader(content io.Reader, name string) *partReader {
	s := &source{r: content}
	return &partReader{name: name, source: s, r: bufio.NewReaderSize(s, 64<<10)}
}

// corrupt returns an error that wraps ErrCorrupt. If a read from the storage has failed, it returns
// that error instead, because the file may be intact.
func (r *partReader) corrupt(format string, args ...any) error {
	if r.source.err != nil {
		return fmt.Errorf("read %s: %w", r.name, r.source.err)
	}
	return fmt.Errorf("%s: %w: %s", r.name, ErrCorrupt, fmt.Sprintf(format, args...))
}

// next starts reading the log file's next checksummed section (part). The previous section must
// have been read completely. next returns io.EOF after the last section.
func (r *partReader) next() (*part, error) {
	var head [partHeader]byte
	_, err := io.ReadFull(r.r, head[:])
	if errors.Is(err, io.EOF) && r.any && r.source.err == nil {
		return nil, io.EOF
	}
	if err != nil {
		return nil, r.corrupt("it is cut short")
	}
	if got := head[:len(magic)]; string(got) != magic {
		if bytes.HasPrefix(got, []byte(magic[:6])) {
			return nil, fmt.Errorf("%s has format %q, which this kvd does not know: use a newer one", r.name, got[6:])
		}
		return nil, r.corrupt("it does not begin as a file of the log")
	}
	r.any = true
	size := int64(binary.BigEndian.Uint64(head[len(magic)+1:]))
	if size < 0 {
		return nil, r.corrupt("a part of %d bytes", uint64(size))
	}
	p := &part{kind: head[len(magic)], want: head[partHeader-sha256.Size:], sum: sha256.New()}
	p.left = &io.LimitedReader{R: r.r, N: size}
	p.content = io.TeeReader(p.left, p.sum)
	return p, nil
}

// finish reads the rest of the log file section p, and verifies its length and checksum.
func (r *partReader) finish(p *part) error {
	if _, err := io.Copy(io.Discard, p.content); err != nil {
		return r.corrupt("%v", err)
	}
	if p.left.N > 0 || !bytes.Equal(p.sum.Sum(nil), p.want) {
		return r.corrupt("a part is cut short, or its SHA-256 does not match")
	}
	return nil
}

// writePartHeader fills in the header at the start of b for the content that follows it.
func writePartHeader(b []byte, kind byte) {
	copy(b, magic)
	b[len(magic)] = kind
	binary.BigEndian.PutUint64(b[len(magic)+1:], uint64(len(b)-partHeader))
	sum := sha256.Sum256(b[partHeader:])
	copy(b[partHeader-sha256.Size:], sum[:])
}

// copyParts copies a log file, and verifies the checksum of each of its sections. It needs no
// private key.
func copyParts(to io.Writer, content io.Reader, name string) error {
	r := newPartReader(io.TeeReader(content, to), name)
	for {
		p, err := r.next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = r.finish(p)
		}
		if err != nil {
			return err
		}
	}
}
